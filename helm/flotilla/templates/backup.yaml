{{- $backup := include "flotilla.backup" . | fromJson -}}
{{- $name := printf "%s-backup" (include "flotilla.fullname" .) -}}
{{- if $backup.enabled }}
{{- if not $backup.existingClaim }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- /* Not the labels of the nodes' claims, which operators delete by selector. */}}
    {{- include "flotilla.jobLabels" (list . "backup") | nindent 4 }}
    {{- with .Values.commonLabels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  {{- include "flotilla.annotations" (list . (include "flotilla.kept" . | fromJson)) }}
spec:
  accessModes: [ReadWriteOnce]
  {{- with $backup.storageClass }}
  storageClassName: {{ . }}
  {{- end }}
  resources:
    requests:
      storage: {{ $backup.size }}
---
{{- if not $backup.restore }}
{{- $pod := include "flotilla.backupPod" (list . "bind" (list "--version")) }}
# Many storage classes bind a claim only when a pod uses it, and `helm --wait` waits for that.
# The Job has no time to live, since Argo CD and Flux would create it again.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "flotilla.fullname" . }}-bind-{{ sha256sum $pod | trunc 8 }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "flotilla.labels" . | nindent 4 }}
  {{- include "flotilla.annotations" (list . dict) }}
spec:
  template:
    {{- $pod | nindent 4 }}
---
{{- end }}
{{- end }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "flotilla.labels" . | nindent 4 }}
  {{- include "flotilla.annotations" (list . dict) }}
spec:
  schedule: {{ $backup.schedule | quote }}
  timeZone: {{ $backup.timeZone | quote }}
  suspend: {{ not (empty $backup.restore) }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 3
      activeDeadlineSeconds: {{ int $backup.timeoutSeconds }}
      template:
        {{- $args := list "ctl" "backup" "/backup" (printf "--keep=%d" (int $backup.keep)) }}
        {{- if $backup.alertAfter }}
        {{- $args = append $args (print "--alert-after=" $backup.alertAfter) }}
        {{- end }}
        {{- include "flotilla.backupPod" (list . "backup" $args) | nindent 8 }}
{{- end }}
{{- if $backup.restore }}
{{- $path := ternary "/backup" (printf "/backup/%s" $backup.restore) (eq $backup.restore "latest") }}
{{- $once := list $backup.restore $backup.restoreId | compact | join "/" }}
{{- $args := list "ctl" "restore" $path "--wait=900" (print "--once=" $once) }}
{{- if $backup.restoreAllTimers }}
{{- $args = append $args "--all-timers" }}
{{- end }}
{{- if $backup.restoreOverwrites }}
{{- $args = append $args "--overwrite" }}
{{- end }}
{{- if not $backup.restoreReplaces }}
{{- $args = append $args "--copy" }}
{{- else if $backup.restoreWillWait }}
{{- $args = append $args (print "--will-wait=" $backup.restoreWillWait) }}
{{- end }}
{{- if $backup.restoreRewindsKafka }}
{{- $args = append $args "--rewind-kafka" }}
{{- end }}
{{- $pod := include "flotilla.backupPod" (list . "restore" $args) }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- /* Kubernetes refuses changes of a job's pod, so another pod gets another job. */}}
  name: {{ include "flotilla.fullname" . }}-restore-{{ sha256sum $pod | trunc 8 }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "flotilla.labels" . | nindent 4 }}
    app.kubernetes.io/component: restore
  {{- include "flotilla.annotations" (list . dict) }}
spec:
  backoffLimit: 0
  podFailurePolicy:
    rules:
      # An evicted restore is repeated.
      - action: Ignore
        onPodConditions: [{type: DisruptionTarget, status: "True"}]
      # The restore has ended without some data, and would do so again.
      - action: FailJob
        onExitCodes: {operator: In, values: [3]}
  template:
    {{- $pod | nindent 4 }}
{{- end }}
