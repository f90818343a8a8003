{{- if and (include "flotilla.backup" . | fromJson).restore (include "flotilla.isLive" .) -}}
# Refuses a rollback to this revision. A rollback renders nothing, so `fail` cannot do that.
# Kubernetes rejects the key below, and Helm prints it before it changes anything.
apiVersion: v1
kind: ConfigMap
{{ include "flotilla.hookMetadata" (list . (print (include "flotilla.fullname" .) "-rollback") "pre-rollback" -2) }}
data:
  "this revision has backup.restore, which keeps clients out and pauses backups: roll back to another one": ""
{{- end }}
