{{/* The values of `backup` as JSON, with the defaults that `helm upgrade --reuse-values` does not add. */}}
{{- define "flotilla.backup" -}}
{{- $defaults := dict "enabled" false "schedule" "0 2 * * *" "timeZone" "Etc/UTC" "keep" 7 "timeoutSeconds" 21600
      "existingClaim" "" "size" "20Gi" "storageClass" "" "resources" dict "restore" "" "restoreId" ""
      "restoreAllTimers" false "restoreOverwrites" false "restoreWillWait" "" "restoreRewindsKafka" false "alertAfter" "" -}}
{{- mergeOverwrite $defaults (default dict .Values.backup | deepCopy) | toJson -}}
{{- end -}}

{{/* Template of a pod with the volume of the backups. Argument: a list of context, container name and arguments. */}}
{{- define "flotilla.backupPod" -}}
{{- $name := index . 1 -}}
{{- $task := ternary "bind" "backup" (eq $name "bind") -}}
{{- $args := index . 2 -}}
{{- with index . 0 -}}
{{- $full := include "flotilla.fullname" . -}}
{{- $backup := include "flotilla.backup" . | fromJson -}}
{{- $admin := include "flotilla.adminAccess" . | fromJson -}}
{{- $usual := dict "requests" (dict "cpu" "100m" "memory" "128Mi") "limits" (dict "memory" "1Gi") -}}
{{- if eq $task "bind" -}}{{- $usual = dict -}}{{- end -}}
{{- $resources := $backup.resources | default (include "flotilla.jobResources" (list . $usual) | fromYaml) -}}
{{- $env := append $admin.env (dict "name" "FLOTILLA_ADMIN" "value" (printf "%s-admin:%d" $full (int .Values.admin.port))) -}}
{{- /* The root file system is read-only. */}}
{{- $env = append $env (dict "name" "TMPDIR" "value" "/backup") -}}
{{- $claim := dict "persistentVolumeClaim" (dict "claimName" (default (print $full "-backup") $backup.existingClaim)) -}}
{{- $mounts := append $admin.mounts (dict "name" "backup" "path" "/backup" "source" $claim) -}}
{{- $container := dict "args" $args "env" $env "resources" $resources -}}
{{- include "flotilla.jobPod" (list . (dict "task" $task "name" $name "account" (include "flotilla.serviceAccountName" .) "container" $container "mounts" $mounts)) -}}
{{- end -}}
{{- end -}}
