{{- if include "flotilla.hasHook" . -}}
{{- $full := include "flotilla.fullname" . -}}
{{- $name := print $full "-upgrade" -}}
{{- $events := "pre-upgrade,pre-rollback" -}}
{{- $extra := include "flotilla.hookEnvironment" . | fromJson -}}
{{- $account := include "flotilla.serviceAccountName" . -}}
# The configuration that the hook checks. No node reads this copy.
apiVersion: v1
kind: ConfigMap
{{ include "flotilla.hookMetadata" (list . $name $events -1) }}
{{ include "flotilla.configData" . }}
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
{{ include "flotilla.hookMetadata" (list . $name $events -1) }}
spec:
  podSelector:
    matchLabels:
      {{- include "flotilla.jobLabels" (list . "upgrade") | nindent 6 }}
  policyTypes: [Ingress, Egress]
  egress:
    {{- include "flotilla.egress" . | nindent 4 }}
{{- end }}
{{- $args := list "prepare-upgrade" "--config=/etc/flotilla/config/flotilla.toml" (print "--stateful-set=" $full)
      (print "--service=" (include "flotilla.domain" .)) (print "--pods=" (int .Values.replicaCount)) }}
{{- range include "flotilla.pendingFolders" . | fromJsonArray }}
{{- $args = append $args (print "--pending=" .) }}
{{- end }}
{{- /* The configuration is checked as that of the first pod. */}}
{{- $size := dict "name" (print $full "-size") "key" "replicaCount" "optional" true }}
{{- $env := list (dict "name" "POD_NAME" "value" (print $full "-0"))
      (dict "name" "FLOTILLA__CLUSTER__ADVERTISE" "value" (include "flotilla.advertise" .))
      (dict "name" "PREVIOUS_REPLICA_COUNT" "valueFrom" (dict "configMapKeyRef" $size)) }}
{{- /* With look-ups, the rendering has checked this. A rollback could not set the missing value.
       These are variables, since the image of 0.7.0 would refuse new flags. */}}
{{- if not (include "flotilla.isLive" .) }}
{{- $open := merge (dict "key" "openListeners") $size }}
{{- $env = append $env (dict "name" "PREVIOUS_OPEN_LISTENERS" "valueFrom" (dict "configMapKeyRef" $open)) }}
{{- with include "flotilla.closedByDefault" . }}
{{- $env = append $env (dict "name" "LISTENERS_CLOSED_BY_DEFAULT" "value" .) }}
{{- end }}
{{- end }}
{{- $mounts := list (dict "name" "config" "path" "/etc/flotilla/config" "source" (dict "configMap" (dict "name" $name))) }}
{{- /* Optional, so that the hook starts and names a missing file. */}}
{{- range include "flotilla.secretMounts" . | fromJsonArray }}
{{- $mounts = append $mounts (set . "optional" true) }}
{{- end }}
{{- $container := dict "args" $args "env" (concat $env $extra.env) "envFrom" $extra.envFrom }}
{{- /* The hook of an abandoned upgrade must not work beside the next one. */}}
{{- $job := dict "task" "upgrade" "name" "flotilla" "stopsAtOnce" true "container" $container "mounts" $mounts }}
{{- /* An account that comes with this upgrade does not exist yet. */}}
{{- if or (not .Values.serviceAccount.create) (lookup "v1" "ServiceAccount" .Release.Namespace $account) }}
{{- $_ := set $job "account" $account }}
{{- end }}
{{- $pod := include "flotilla.jobPod" (list . $job) }}
{{- $jobName := include "flotilla.hookName" (list . $name (print $pod (include "flotilla.configData" .))) }}
---
# Checks the new image and configuration, and moves the data off the pods that the upgrade removes.
apiVersion: batch/v1
kind: Job
{{ include "flotilla.hookMetadata" (list . $jobName $events 0) }}
    {{- with include "flotilla.sizeAnnotations" . | fromJson }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  {{- /* A plain apply starts it beside everything else, so its first pod may lack a new secret. */}}
  backoffLimit: {{ if include "flotilla.isLive" . }}0{{ else }}2{{ end }}
  activeDeadlineSeconds: 3600
  ttlSecondsAfterFinished: 86400
  template:
    {{- $pod | nindent 4 }}
{{- end }}
