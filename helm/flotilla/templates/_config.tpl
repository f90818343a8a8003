{{/* Formats a value as TOML. Helm passes all YAML numbers as floating point, so whole ones are
     converted to integers. */}}
{{- define "flotilla.toml.value" -}}
{{- if kindIs "string" . -}}
{{ toJson . }}
{{- else if kindIs "bool" . -}}
{{ . }}
{{- else if kindIs "slice" . -}}
[{{ range $index, $item := . }}{{ if $index }}, {{ end }}{{ include "flotilla.toml.value" $item }}{{ end }}]
{{- else if kindIs "map" . -}}
{ {{- range $index, $key := keys . | sortAlpha }}{{ if $index }},{{ end }} {{ if regexMatch "^[A-Za-z0-9_-]+$" $key }}{{ $key }}{{ else }}{{ toJson $key }}{{ end }} = {{ include "flotilla.toml.value" (index $ $key) }}{{ end }} }
{{- else if ne (float64 .) (floor .) -}}
{{ float64 . }}
{{- else -}}
{{ int64 . }}
{{- end -}}
{{- end -}}

{{- define "flotilla.toml.section" -}}
{{- range $key := keys . | sortAlpha }}
{{ $key }} = {{ include "flotilla.toml.value" (index $ $key) }}
{{- end }}
{{- end -}}

{{- define "flotilla.toml.listener" -}}
{{- $table := dict "name" .name "protocol" .protocol "bind" (printf "%s:%d" .address (int .port)) -}}
{{- if .encrypted -}}
{{- $_ := set $table "cert" (printf "/etc/flotilla/tls/%s/tls.crt" .name) -}}
{{- $_ := set $table "key" (printf "/etc/flotilla/tls/%s/tls.key" .name) -}}
{{- if .tls.clientCa.existingSecret -}}
{{- $_ := set $table "client_ca" (printf "/etc/flotilla/client-ca/%s/%s" .name (default "ca.crt" .tls.clientCa.key)) -}}
{{- if .tls.clientCa.optional -}}{{- $_ := set $table "client_certificate" "optional" -}}{{- end -}}
{{- if .tls.clientCa.strict -}}{{- $_ := set $table "client_ca_strict" true -}}{{- end -}}
{{- if .tls.clientCa.allowExpired -}}{{- $_ := set $table "allow_expired_certificates" true -}}{{- end -}}
{{- with .tls.clientCa.clientId -}}{{- $_ := set $table "certificate_client_id" . -}}{{- end -}}
{{- with .tls.clientCa.crlKey -}}{{- $_ := set $table "client_crl" (printf "/etc/flotilla/client-ca/%s/%s" $table.name .) -}}{{- end -}}
{{- end -}}
{{- end -}}
{{- if has .protocol (list "ws" "wss") -}}
{{- with .path -}}{{- $_ := set $table "path" . -}}{{- end -}}
{{- with .proxyTrusted -}}{{- $_ := set $table "proxy_trusted" . -}}{{- end -}}
{{- with .allowedOrigins -}}{{- $_ := set $table "allowed_origins" . -}}{{- end -}}
{{- end -}}
{{- if .insecure -}}{{- $_ := set $table "insecure" true -}}{{- end -}}
{{- /* Always written, since `insecure` alone would admit anonymous clients. */}}
{{- $_ := set $table "allow_anonymous" .allowAnonymous -}}
{{- if ne .proxyProtocol "off" -}}
{{- $_ := set $table "proxy_protocol" .proxyProtocol -}}
{{- $_ := set $table "proxy_trusted" .proxyTrusted -}}
{{- end -}}
{{- with .tcpKeepalive -}}{{- $_ := set $table "tcp_keepalive" . -}}{{- end -}}
{{- with .tcpUserTimeout -}}{{- $_ := set $table "tcp_user_timeout" . -}}{{- end -}}
{{- include "flotilla.toml.section" $table -}}
{{- end -}}

{{/* Configuration keys with the files for authentication and access rules, as JSON. */}}
{{- define "flotilla.accessFiles" -}}
{{- $auth := dict -}}
{{- $access := dict -}}
{{- $config := default dict .Values.config.auth -}}
{{- if .Values.auth.passwords.existingSecret -}}
{{- $_ := set $auth "password_file" (printf "/etc/flotilla/auth-passwords/%s" .Values.auth.passwords.key) -}}
{{- end -}}
{{- if .Values.auth.jwt.existingSecret -}}
{{- $keys := list -}}
{{- range .Values.auth.jwt.keys -}}{{- $keys = append $keys (printf "/etc/flotilla/auth-jwt/%s" .) -}}{{- end -}}
{{- $_ := set $auth "jwt_keys" $keys -}}
{{- end -}}
{{- if .Values.auth.serviceCa.existingSecret -}}
{{- $ca := printf "/etc/flotilla/auth-service-ca/%s" .Values.auth.serviceCa.key -}}
{{- if $config.jwt_keys_url -}}{{- $_ := set $auth "jwt_keys_ca" $ca -}}{{- end -}}
{{- if and $config.http (or $config.http.url $config.http.publish_url $config.http.subscribe_url) -}}{{- $_ := set $auth "http" (dict "ca" $ca) -}}{{- end -}}
{{- end -}}
{{- if .Values.access.rules -}}
{{- $_ := set $access "rules" "/etc/flotilla/config/rules" -}}
{{- else if .Values.access.existingSecret -}}
{{- $_ := set $access "rules" (printf "/etc/flotilla/access-rules/%s" .Values.access.key) -}}
{{- end -}}
{{- $files := dict -}}
{{- if $auth -}}{{- $_ := set $files "auth" $auth -}}{{- end -}}
{{- if $access -}}{{- $_ := set $files "access" $access -}}{{- end -}}
{{- toJson $files -}}
{{- end -}}

{{/* Secrets to mount, by volume name, as JSON. */}}
{{- define "flotilla.secretVolumes" -}}
{{- $volumes := dict "auth-passwords" .Values.auth.passwords.existingSecret "auth-jwt" .Values.auth.jwt.existingSecret
      "auth-service-ca" .Values.auth.serviceCa.existingSecret "access-rules" .Values.access.existingSecret
      "admin-tls" (dig "tls" "existingSecret" "" .Values.admin)
      "admin-tokens" .Values.admin.tokens.existingSecret "cluster-ca" (include "flotilla.authoritiesSecret" .) -}}
{{- range $volume, $secret := $volumes -}}{{- if not $secret -}}{{- $_ := unset $volumes $volume -}}{{- end -}}{{- end -}}
{{- toJson $volumes -}}
{{- end -}}

{{/* Sections of the broker's configuration by name, as JSON. */}}
{{- define "flotilla.sections" -}}
{{- $config := omit (deepCopy .Values.config) "streams" "integrations" -}}
{{- $node := mergeOverwrite (default dict $config.node) (dict "data_dir" "/var/lib/flotilla" "stop_timeout" (printf "%ds" (int .Values.drain.stopSeconds))) -}}
{{- $log := mergeOverwrite (dict "format" "json") (default dict $config.log) -}}
{{- $seed := printf "dns:%s:%d" (include "flotilla.domain" .) (int .Values.cluster.port) -}}
{{- $cluster := mergeOverwrite (default dict $config.cluster) (dict "listen" (printf "%s:%d" .Values.bindAddress (int .Values.cluster.port)) "seeds" (list $seed) "expect" .Values.replicaCount) -}}
{{- if (include "flotilla.backup" . | fromJson).restore -}}
{{- $_ := set $cluster "await_restore" true -}}
{{- end -}}
{{- if eq .Values.cluster.tls.mode "none" -}}{{- $_ := set $cluster "insecure" true -}}{{- end -}}
{{- $admin := dict "bind" (printf "%s:%d" .Values.bindAddress (int .Values.admin.port)) -}}
{{- if dig "tls" "existingSecret" "" .Values.admin -}}
{{- $_ := merge $admin (dict "cert" "/etc/flotilla/admin-tls/tls.crt" "key" "/etc/flotilla/admin-tls/tls.key") -}}
{{- end -}}
{{- if .Values.admin.tokens.existingSecret -}}
{{- $_ := set $admin "write_token_file" (printf "/etc/flotilla/admin-tokens/%s" .Values.admin.tokens.writeKey) -}}
{{- with dig "publishKey" "" .Values.admin.tokens -}}{{- $_ := set $admin "publish_token_file" (printf "/etc/flotilla/admin-tokens/%s" .) -}}{{- end -}}
{{- with .Values.admin.tokens.readKey -}}{{- $_ := set $admin "read_token_file" (printf "/etc/flotilla/admin-tokens/%s" .) -}}{{- end -}}
{{- end -}}
{{- mergeOverwrite $config (dict "node" $node "log" $log "cluster" $cluster "admin" $admin) (include "flotilla.accessFiles" . | fromJson) | toJson -}}
{{- end -}}

{{/* The rest of the configuration: certificates between nodes, and listeners. */}}
{{- define "flotilla.toml.blocks" -}}
{{- if ne .Values.cluster.tls.mode "none" }}

[cluster.tls]
ca = "/etc/flotilla/cluster-{{ if include "flotilla.authoritiesSecret" . }}ca{{ else }}tls{{ end }}/ca.crt"
certificate = "/etc/flotilla/cluster-tls/tls.crt"
key = "/etc/flotilla/cluster-tls/tls.key"
{{- end }}
{{- range include "flotilla.listeners" . | fromJsonArray }}

[[listeners]]
{{- /* Such a service has an IPv6 address. With PreferDualStack, the kernel may lack IPv6. */}}
{{- $hasIpv6 := and .service.enabled (eq (default "" .service.ipFamilyPolicy) "RequireDualStack") }}
{{- include "flotilla.toml.listener" (set . "address" (ternary "[::]" $.Values.bindAddress $hasIpv6)) }}
{{- end }}
{{- end -}}

{{/* Declared streams and groups. */}}
{{- define "flotilla.toml.streams" -}}
{{- range .Values.config.streams }}

[[streams]]
{{- include "flotilla.toml.section" . }}
{{- end }}
{{- end -}}

{{/* Integrations. Their tables, such as `headers`, are written inline. */}}
{{- define "flotilla.toml.integrations" -}}
{{- range $name, $integration := .Values.config.integrations }}

[integrations.{{ $name }}]
{{- include "flotilla.toml.section" $integration }}
{{- end }}
{{- end -}}

{{/* Secrets of integrations by volume name, as JSON. The name of a secret may be too long for a
     volume, or have dots. */}}
{{- define "flotilla.integrationVolumes" -}}
{{- $volumes := dict -}}
{{- range .Values.integrationSecrets -}}{{- $_ := set $volumes (print "integration-" (sha256sum . | trunc 10)) . -}}{{- end -}}
{{- toJson $volumes -}}
{{- end -}}

{{/* The broker's configuration file. Settings that differ between pods are passed as environment
     variables. */}}
{{- define "flotilla.toml" -}}
# Generated from the values of the chart. All keys: docs/reference/configuration.md.
{{- $sections := include "flotilla.sections" . | fromJson }}
{{- range $section := keys $sections | sortAlpha }}

[{{ $section }}]
{{- include "flotilla.toml.section" (index $sections $section) }}
{{- end }}
{{- include "flotilla.toml.blocks" . }}
{{- include "flotilla.toml.streams" . }}
{{- include "flotilla.toml.integrations" . }}
{{- end -}}

{{/* Checksum of the settings that a pod reads only at its start. A change restarts the pods.
     `expect` and `await_restore` are left out, since they only matter when the cluster is formed:
     scaling and restoring must not restart pods. */}}
{{- define "flotilla.configChecksum" -}}
{{- $sections := include "flotilla.sections" . | fromJson -}}
{{- $_ := unset $sections.cluster "expect" -}}
{{- $_ := unset $sections.cluster "await_restore" -}}
{{- $entries := print (include "flotilla.toml.streams" .) (include "flotilla.toml.integrations" .) -}}
{{- /* With `watch_files = "0s"`, nodes do not reload changes by themselves, so every change has to
       restart them. */}}
{{- if not (regexMatch "^(0+[a-z]+)+$" (default "" $sections.node.watch_files)) -}}
{{- $entries = "" -}}
{{- range $section, $keys := include "flotilla.reloadable" . | fromYaml -}}
{{- range $key := $keys -}}{{- $_ := unset (default dict (index $sections $section)) $key -}}{{- end -}}
{{- if not (index $sections $section) -}}{{- $_ := unset $sections $section -}}{{- end -}}
{{- end -}}
{{- end -}}
{{- print (toJson $sections) (include "flotilla.toml.blocks" .) $entries | sha256sum -}}
{{- end -}}
