{{/* Checks that the schema cannot express. Each message says what to do. */}}
{{- define "flotilla.check" -}}
{{- if and .Chart.IsRoot (eq (toString .Values.enabled) "false") -}}
{{- fail "enabled: has no effect unless this chart is a dependency of another chart; use `helm uninstall` to remove the release" -}}
{{- end -}}
{{- /* Each `helm template` looks like an installation, also for a running cluster. */ -}}
{{- if and .Release.IsInstall (gt (int .Values.replicaCount) 16) (not .Values.recover) (include "flotilla.isLive" .) -}}
{{- fail "replicaCount: a new cluster can have at most 16 nodes; install with fewer and scale up afterwards" -}}
{{- end -}}
{{- if and (eq .Values.cluster.tls.mode "existing-secret") (not .Values.cluster.tls.existingSecret) -}}
{{- fail "cluster.tls.existingSecret: the mode `existing-secret` needs the name of a secret with ca.crt, tls.crt and tls.key" -}}
{{- end -}}
{{- if and .Values.cluster.tls.existingSecret (ne .Values.cluster.tls.mode "existing-secret") -}}
{{- fail "cluster.tls.existingSecret: has no effect unless cluster.tls.mode is `existing-secret`" -}}
{{- end -}}
{{- if and (include "flotilla.authoritiesSecret" .) (eq .Values.cluster.tls.mode "none") -}}
{{- fail "cluster.tls.ca.existingSecret: has no effect in the mode `none`" -}}
{{- end -}}
{{- if and .Values.updatePartition (eq (include "flotilla.updateStrategy" .) "OnDelete") -}}
{{- fail "updatePartition: has no effect with updateStrategy `OnDelete`; set it to 0" -}}
{{- end -}}
{{- include "flotilla.checkChanges" . -}}
{{- include "flotilla.checkLockout" . -}}
{{- $auth := default dict .Values.config.auth -}}
{{- if and .Values.auth.passwords.existingSecret $auth.password_file -}}
{{- fail "auth.passwords.existingSecret and config.auth.password_file exclude each other" -}}
{{- end -}}
{{- if and .Values.auth.jwt.existingSecret (not $auth.jwt_algorithms) -}}
{{- fail "auth.jwt.existingSecret: set config.auth.jwt_algorithms to the signature algorithms of the tokens, such as [ES256]" -}}
{{- end -}}
{{- if and $auth.jwt_keys_url (not $auth.jwt_audience) -}}
{{- fail "config.auth.jwt_keys_url: set config.auth.jwt_audience to the `aud` of the tokens for this broker, or to \"*\" to accept the provider's tokens for all applications" -}}
{{- end -}}
{{- if and .Values.auth.serviceCa.existingSecret (not (or $auth.jwt_keys_url (and $auth.http (or $auth.http.url $auth.http.publish_url $auth.http.subscribe_url)))) -}}
{{- fail "auth.serviceCa.existingSecret: has no effect without config.auth.jwt_keys_url or config.auth.http.url" -}}
{{- end -}}
{{- if ne (empty (dig "tls" "existingSecret" "" .Values.admin)) (empty (dig "tls" "serverName" "" .Values.admin)) -}}
{{- fail "admin.tls: set both existingSecret and serverName, a host that the certificate names" -}}
{{- end -}}
{{- if and (dig "publishKey" "" .Values.admin.tokens) (not .Values.admin.tokens.existingSecret) -}}
{{- fail "admin.tokens.publishKey: has no effect without admin.tokens.existingSecret" -}}
{{- end -}}
{{- $backup := include "flotilla.backup" . | fromJson -}}
{{- if and (or $backup.enabled $backup.restore) (not .Values.admin.tokens.existingSecret) -}}
{{- fail "backup: its jobs need a write token; set admin.tokens.existingSecret" -}}
{{- end -}}
{{- if and $backup.restore (not (or $backup.enabled $backup.existingClaim)) -}}
{{- fail "backup.restore: there is no volume with backups; set backup.existingClaim or backup.enabled" -}}
{{- end -}}
{{- if and $backup.restore (not (kindIs "bool" $backup.restoreReplaces)) -}}
{{- range $name, $entry := .Values.config.integrations -}}
{{- if and (kindIs "map" $entry) (or (eq (toString $entry.kind) "mqtt") $entry.consume) -}}
{{- fail (printf "backup.restoreReplaces: choose how the integration %s goes on. Set true if the original cluster is gone, or false for a copy whose integrations are paused" $name) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- $access := default dict .Values.config.access -}}
{{- if gt (len (compact (list .Values.access.rules .Values.access.existingSecret $access.rules $access.mosquitto_acl))) 1 -}}
{{- fail "access.rules, access.existingSecret, config.access.rules and config.access.mosquitto_acl exclude each other" -}}
{{- end -}}
{{- if not (has (int (.Values.scaleGuard).scaleInTo) (list 0 (int .Values.replicaCount))) -}}
{{- fail "scaleGuard.scaleInTo: differs from replicaCount; remove it, so that it cannot confirm a later scale-in" -}}
{{- end -}}
{{- include "flotilla.checkIngress" . -}}
{{- include "flotilla.checkStreams" . -}}
{{- include "flotilla.checkIntegrations" . -}}
{{- $listeners := include "flotilla.listeners" . | fromJsonArray -}}
{{- if not $listeners -}}
{{- fail "listeners: all are disabled, so no client could connect; enable one" -}}
{{- end -}}
{{- $ports := dict (toString .Values.admin.port) "admin.port" (toString .Values.cluster.port) "cluster.port" -}}
{{- if eq (int .Values.admin.port) (int .Values.cluster.port) -}}
{{- fail "admin.port and cluster.port have to differ" -}}
{{- end -}}
{{- range $listeners -}}
{{- $path := printf "listeners.%s" .name -}}
{{- $port := toString (int .port) -}}
{{- if hasKey $ports $port -}}
{{- fail (printf "%s.port: %s is already used by %s" $path $port (get $ports $port)) -}}
{{- end -}}
{{- $_ := set $ports $port $path -}}
{{- if .encrypted -}}
{{- if and .tls.existingSecret .tls.certManager.issuerRef -}}
{{- fail (printf "%s.tls: existingSecret and certManager.issuerRef exclude each other" $path) -}}
{{- end -}}
{{- if not (or .tls.existingSecret .tls.certManager.issuerRef) -}}
{{- fail (printf "%s.tls: needs a certificate: set existingSecret to a secret with tls.crt and tls.key, or certManager.issuerRef" $path) -}}
{{- end -}}
{{- $clientCa := .tls.clientCa -}}
{{- range $key := list "crlKey" "optional" "strict" -}}
{{- if and (get $clientCa $key) (not $clientCa.existingSecret) -}}
{{- fail (printf "%s.tls.clientCa.%s: has no effect without existingSecret" $path $key) -}}
{{- end -}}
{{- end -}}
{{- else -}}
{{- if not .insecure -}}
{{- fail (printf "%s: the connections are not encrypted: use the protocol `tls` or `wss`, or set insecure=true to permit this" $path) -}}
{{- end -}}
{{- if and .external (not .service.exposePlainText) -}}
{{- fail (printf "%s.service.type: %s would expose unencrypted connections outside the Kubernetes cluster: use a TLS listener, or set service.exposePlainText=true if a load balancer terminates TLS" $path .service.type) -}}
{{- end -}}
{{- if or .tls.existingSecret .tls.certManager.issuerRef .tls.clientCa.existingSecret -}}
{{- fail (printf "%s.tls: has no effect for the protocol `%s`" $path .protocol) -}}
{{- end -}}
{{- end -}}
{{- if and (ne .proxyProtocol "off") (not .proxyTrusted) -}}
{{- fail (printf "%s.proxyTrusted: required with proxyProtocol: set the addresses of the load balancer as seen by the pods, such as [\"10.0.0.0/8\"]" $path) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* An Ingress needs a backend that can serve it. */}}
{{- define "flotilla.checkIngress" -}}
{{- if and ((.Values.ingress).dashboard).enabled (not .Values.admin.tokens.existingSecret) -}}
{{- fail "ingress.dashboard: needs tokens; set admin.tokens.existingSecret" -}}
{{- end -}}
{{- with $name := include "flotilla.ingressListener" . -}}
{{- $listener := dict -}}
{{- range include "flotilla.listeners" $ | fromJsonArray -}}
{{- if and (eq .name $name) (hasPrefix "ws" .protocol) .service.enabled -}}{{- $listener = . -}}{{- end -}}
{{- end -}}
{{- if not $listener -}}
{{- fail (printf "ingress.websocket.listener: %q is not an enabled WebSocket listener with a service; enable it, or name another" $name) -}}
{{- end -}}
{{- if eq $listener.proxyProtocol "required" -}}
{{- fail (printf "listeners.%s.proxyProtocol: an Ingress sends no PROXY header; set it to `off`" $name) -}}
{{- end -}}
{{- $ingress := $.Values.ingress -}}
{{- if and ($ingress.dashboard).enabled $ingress.websocket.host (eq $ingress.dashboard.host $ingress.websocket.host) (has $listener.path (list "" "/")) -}}
{{- fail (printf "ingress.websocket: has the host and path of the dashboard; set another host, or listeners.%s.path" $name) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* A running node refuses a file with such a mistake, and a new pod does not start with it. */}}
{{- define "flotilla.checkStreams" -}}
{{- $names := dict -}}
{{- $shards := int (dig "storage" "shards" 16 .Values.config) -}}
{{- range $index, $stream := .Values.config.streams -}}
{{- $path := printf "config.streams[%d]" $index -}}
{{- $name := ternary (print "$share/" .name) .name (hasPrefix "$queue/" .name) -}}
{{- if hasKey $names $name -}}
{{- fail (printf "%s.name: %q is declared twice: remove one of the entries" $path .name) -}}
{{- end -}}
{{- $_ := set $names $name true -}}
{{- if hasPrefix "$share/" $name -}}
{{- if not (regexMatch "^[^/]+/[^/]+/(([^/+#]*|[+])/)*([^/+#]*|[+]|#)$" $name) -}}
{{- fail (printf "%s.name: %q has a misplaced wildcard: + is a whole level, and # the last one" $path .name) -}}
{{- end -}}
{{- if .filters -}}
{{- fail (printf "%s.filters: has no effect, since the group %q has its filter in its name" $path .name) -}}
{{- end -}}
{{- else if not .filters -}}
{{- fail (printf "%s.filters: the stream %q needs topic filters, such as [\"sensors/#\"]" $path .name) -}}
{{- else if .deliveries_max -}}
{{- fail (printf "%s.deliveries_max: has no effect for the stream %q, since only groups have dead letters" $path .name) -}}
{{- else if hasKey $stream "in_flight_max" -}}
{{- fail (printf "%s.in_flight_max: has no effect for the stream %q, since it is a setting of groups" $path .name) -}}
{{- else if hasKey $stream "raise_qos_0" -}}
{{- fail (printf "%s.raise_qos_0: has no effect for the stream %q, since it is a setting of groups" $path .name) -}}
{{- end -}}
{{- if gt (int .partitions) $shards -}}
{{- fail (printf "%s.partitions: %d is more than config.storage.shards (%d)" $path (int .partitions) $shards) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* The same for integrations. The hook checks their addresses, placeholders and files. */}}
{{- define "flotilla.checkIntegrations" -}}
{{- range $name, $entry := .Values.config.integrations -}}
{{- $path := printf "config.integrations.%s" $name -}}
{{- if not (or $entry.from $entry.subscribe $entry.consume) -}}
{{- fail (printf "%s.from: is missing: add topic filters, such as [\"sensors/#\"]" $path) -}}
{{- end -}}
{{- $address := default "url" (get (dict "kafka" "servers" "republish" "topic") $entry.kind) -}}
{{- if not (or (get $entry $address) (and (eq $address "url") $entry.url_file)) -}}
{{- fail (printf "%s.%s: is missing: the kind `%s` needs the address of its target" $path $address $entry.kind) -}}
{{- end -}}
{{- if and $entry.url $entry.url_file -}}
{{- fail (printf "%s.url: is also given by url_file: remove one of them" $path) -}}
{{- end -}}
{{- if hasKey $entry "password" -}}
{{- fail (printf "%s.password: would be readable in the ConfigMap: add a secret to integrationSecrets, and set password_file to /etc/flotilla/integrations/SECRET/KEY" $path) -}}
{{- end -}}
{{- if ne (empty $entry.tls_cert) (empty $entry.tls_key) -}}
{{- fail (printf "%s: set both tls_cert and tls_key, or neither" $path) -}}
{{- end -}}
{{- range $key := list "url_file" "password_file" "token_file" "oauth_key_file" "secret_file" "tls_ca" "tls_cert" "tls_key" -}}
{{- $file := get $entry $key -}}
{{- if and $file (not (isAbs $file)) -}}
{{- fail (printf "%s.%s: needs an absolute path, such as /etc/flotilla/integrations/SECRET/KEY" $path $key) -}}
{{- end -}}
{{- $isListed := has (trimPrefix "/etc/flotilla/integrations/" (dir $file)) (default list $.Values.integrationSecrets) -}}
{{- if and (hasPrefix "/etc/flotilla/integrations/" $file) (not $isListed) -}}
{{- fail (printf "%s.%s: %s is not mounted: write /etc/flotilla/integrations/SECRET/KEY, and add SECRET to integrationSecrets" $path $key $file) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}
