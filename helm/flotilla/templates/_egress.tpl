{{/* Egress rules of the nodes and of the upgrade hook. A sidecar of the hook needs `extraEgress`. */}}
{{- define "flotilla.egress" -}}
- to:
    - podSelector:
        matchLabels:
          {{- include "flotilla.selectorLabels" . | nindent 10 }}
  ports:
    - port: {{ .Values.cluster.port }}
      protocol: TCP
# DNS, wherever it runs in the Kubernetes cluster.
- ports:
    - port: 53
      protocol: UDP
    - port: 53
      protocol: TCP
    - port: 5353
      protocol: UDP
    - port: 5353
      protocol: TCP
{{- with .Values.networkPolicy.extraEgress }}
{{ toYaml . }}
{{- end }}
{{- end -}}

{{/* The URLs in the values that nodes connect to, as a JSON list. */}}
{{- define "flotilla.targetUrls" -}}
{{- $auth := default dict .Values.config.auth -}}
{{- $http := default dict $auth.http -}}
{{- $urls := list $auth.jwt_keys_url $http.url $http.publish_url $http.subscribe_url $http.superuser_url -}}
{{- /* The chart cannot read an address in a file, and assumes the usual port with TLS. */}}
{{- $usual := dict "http" "https://" "mqtt" "mqtts://" "postgres" "postgres://" -}}
{{- range .Values.config.integrations -}}
{{- $urls = concat $urls (list .url .oauth_url) -}}
{{- range .servers -}}{{- $urls = append $urls (print "kafka://" .) -}}{{- end -}}
{{- if .url_file -}}{{- $urls = append $urls (get $usual .kind) -}}{{- end -}}
{{- if and .oauth_key_file (not .oauth_url) -}}{{- $urls = append $urls "https://" -}}{{- end -}}
{{- end -}}
{{- range .Values.extraEnv -}}
{{- if regexMatch "^FLOTILLA__.*_URL$" .name -}}{{- $urls = append $urls .value -}}{{- end -}}
{{- end -}}
{{- compact $urls | toJson -}}
{{- end -}}

{{/* The `host` and `port` of each server in a URL, as a JSON list. A URL of PostgreSQL may list
     several, also in its parameters. `urlParse` refuses these, and some placeholders. */}}
{{- define "flotilla.servers" -}}
{{- $ports := dict "http" 80 "https" 443 "mqtts" 8883 "ssl" 8883 "tls" 8883 "ws" 8083 "wss" 8084
      "postgres" 5432 "postgresql" 5432 "kafka" 9092 -}}
{{- $scheme := regexFind "^[A-Za-z]+://" . | trimSuffix "://" | lower -}}
{{- $hosts := regexReplaceAll "^([A-Za-z_]+://)*([^/?]*@)?" . "" | regexFind "^[^/?#]*" | splitList "," -}}
{{- $defaultPorts := list (get $ports $scheme | default 1883) -}}
{{- if hasPrefix "postgres" $scheme -}}
{{- with regexFind "[?&]host=[^&]+" . -}}{{- $hosts = concat $hosts (splitList "=" . | last | splitList ",") -}}{{- end -}}
{{- with regexFind "[?&]port=[0-9,]+" . -}}{{- $defaultPorts = concat $defaultPorts (regexFindAll "[0-9]+" . -1) -}}{{- end -}}
{{- end -}}
{{- $servers := list -}}
{{- range $hosts -}}
{{- $port := regexFind ":[0-9]+$" . -}}
{{- $host := trimSuffix $port . | lower -}}
{{- range trimPrefix ":" $port | list | compact | default $defaultPorts -}}
{{- $servers = append $servers (dict "host" $host "port" (atoi (toString .))) -}}
{{- end -}}
{{- end -}}
{{- toJson $servers -}}
{{- end -}}

{{/* Egress rules for those URLs. A policy cannot name a host, so a port is open to all addresses.
     For a service, it sees the port of the pods, which may differ: their namespace is open too. */}}
{{- define "flotilla.targetEgress" -}}
{{- $ports := list -}}
{{- $namespaces := list -}}
{{- range include "flotilla.targetUrls" . | fromJsonArray -}}
{{- range include "flotilla.servers" . | fromJsonArray -}}
{{- if not (regexMatch `^(localhost|127\.[0-9.]+|\[::1\])$` .host) -}}
{{- $ports = append $ports (int .port) -}}
{{- if regexMatch `^[a-z][a-z0-9-]*$` .host -}}
{{- $namespaces = append $namespaces $.Release.Namespace -}}
{{- else -}}
{{- $name := trimSuffix "." .host | trimSuffix (print "." $.Values.clusterDomain) -}}
{{- if regexMatch `^[a-z0-9.-]+\.[a-z0-9-]+\.svc$|^[a-z][a-z0-9-]*\.[a-z0-9-]+$` $name -}}
{{- $namespaces = append $namespaces (trimSuffix ".svc" $name | splitList "." | last) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- with uniq $ports -}}
# Integrations, the login service and keys.
- ports:
    {{- range . }}
    - port: {{ . }}
      protocol: TCP
    {{- end }}
{{- end }}
{{- range uniq $namespaces }}
- to:
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: {{ quote . }}
{{- end }}
{{- end -}}
