{{/* The secrets that a node mounts, as a JSON list.
     name, path: the volume and its folder
     secret: the name of the secret
     isMade: the chart or cert-manager creates it */}}
{{- define "flotilla.secretMounts" -}}
{{- $all := list -}}
{{- if ne .Values.cluster.tls.mode "none" -}}
{{- $all = append $all (dict "name" "cluster-tls" "path" "/etc/flotilla/cluster-tls" "secret" (include "flotilla.clusterSecret" .) "isMade" (not .Values.cluster.tls.existingSecret)) -}}
{{- end -}}
{{- range include "flotilla.listeners" . | fromJsonArray -}}
{{- if .encrypted -}}
{{- $all = append $all (dict "name" (print "tls-" .name) "path" (print "/etc/flotilla/tls/" .name) "secret" (include "flotilla.listenerSecret" (list $ .)) "isMade" (not .tls.existingSecret)) -}}
{{- if .tls.clientCa.existingSecret -}}
{{- $all = append $all (dict "name" (print "client-ca-" .name) "path" (print "/etc/flotilla/client-ca/" .name) "secret" .tls.clientCa.existingSecret) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- range $volume, $secret := include "flotilla.secretVolumes" . | fromJson -}}
{{- $all = append $all (dict "name" $volume "path" (print "/etc/flotilla/" $volume) "secret" $secret) -}}
{{- end -}}
{{- range $volume, $secret := include "flotilla.integrationVolumes" . | fromJson -}}
{{- $all = append $all (dict "name" $volume "path" (print "/etc/flotilla/integrations/" $secret) "secret" $secret) -}}
{{- end -}}
{{- toJson $all -}}
{{- end -}}

{{/* Name of the pods' ConfigMap. It changes with everything that a configuration has to fit, so a
     pod of an earlier revision never reads a later one. All of this replaces the pods anyway. */}}
{{- define "flotilla.configMap" -}}
{{- $pod := pick .Values "extraVolumes" "extraVolumeMounts" "extraEnv" "extraEnvFrom" -}}
{{- $_ := set $pod "image" (include "flotilla.image" .) -}}
{{- $_ := set $pod "ports" (list .Values.admin.port .Values.cluster.port) -}}
{{- range include "flotilla.secretMounts" . | fromJsonArray -}}{{- $_ := set $pod .path .secret -}}{{- end -}}
{{- if .Values.restartOnConfigChange -}}{{- $_ := set $pod "config" (include "flotilla.configChecksum" .) -}}{{- end -}}
{{ include "flotilla.fullname" . }}-config-{{ toJson $pod | sha256sum | trunc 8 }}
{{- end -}}

{{/* The files in that ConfigMap. */}}
{{- define "flotilla.configData" -}}
data:
  flotilla.toml: |
    {{- regexReplaceAll "(?m)^ +$" (include "flotilla.toml" . | nindent 4) "" }}
  {{- with .Values.access.rules }}
  rules: |
    {{- . | nindent 4 }}
  {{- end }}
{{- end -}}

{{/* Name of the ConfigMap that a pod or a pod template mounts. The pod may be missing. */}}
{{- define "flotilla.mountedConfigMap" -}}
{{- range dig "spec" "volumes" list (default dict .) -}}{{- if eq .name "config" -}}{{ .configMap.name }}{{- end -}}{{- end -}}
{{- end -}}

{{/* The files of earlier ConfigMaps that pods still mount, by name, as JSON. */}}
{{- define "flotilla.earlierConfigMaps" -}}
{{- $full := include "flotilla.fullname" . -}}
{{- $set := include "flotilla.running" . | default "{}" | fromJson -}}
{{- $names := list (include "flotilla.mountedConfigMap" (dig "spec" "template" dict $set)) -}}
{{- range until (int (max .Values.replicaCount (dig "spec" "replicas" 0 $set))) -}}
{{- $names = append $names (include "flotilla.mountedConfigMap" (lookup "v1" "Pod" $.Release.Namespace (printf "%s-%d" $full .))) -}}
{{- end -}}
{{- $maps := dict -}}
{{- range $name := without (uniq $names) "" (include "flotilla.configMap" .) -}}
{{- with lookup "v1" "ConfigMap" $.Release.Namespace $name -}}{{- $_ := set $maps $name .data -}}{{- end -}}
{{- end -}}
{{- toJson $maps -}}
{{- end -}}
