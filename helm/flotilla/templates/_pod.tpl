{{/* Settings of every pod of the chart. */}}
{{- define "flotilla.podSettings" -}}
# Kubernetes would set variables for other services, which could be mistaken for settings.
enableServiceLinks: false
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ . }}
  {{- end }}
{{- end }}
securityContext:
  {{- include "flotilla.podSecurityContext" . | nindent 2 }}
{{- range $key := list "priorityClassName" "schedulerName" "runtimeClassName" "dnsConfig" "nodeSelector" "tolerations" }}
{{- if get $.Values $key }}
{{ pick $.Values $key | toYaml }}
{{- end }}
{{- end }}
{{- end -}}

{{/* Labels of a job's pod, which the nodes' services do not select. Argument: a list of context and task. */}}
{{- define "flotilla.jobLabels" -}}
app.kubernetes.io/name: {{ include "flotilla.name" (first .) }}-{{ last . }}
app.kubernetes.io/instance: {{ (first .).Release.Name }}
{{- end -}}

{{/* Resources of a job. By default, it names every resource that the nodes name, as quotas demand.
     Argument: a list of context and the job's own defaults. */}}
{{- define "flotilla.jobResources" -}}
{{- $values := (first .).Values -}}
{{- $small := dict "requests" (dict "cpu" "50m" "memory" "64Mi") "limits" (dict "memory" "256Mi") -}}
{{- $defaults := mergeOverwrite (default dict $values.resources | deepCopy) (default $small (last .)) -}}
{{- mergeOverwrite $defaults (dig "resources" dict (default dict $values.jobs)) | toYaml -}}
{{- end -}}

{{/* Metadata and spec of every pod that is not a node. Argument: a list of context and a dict:
     task: labels the pod
     name: the container's name, by default the task
     container: its own fields, such as args and env
     mounts: a list of name, path, and either secret or source (the fields of a volume)
     account, hasToken: its service account, and whether it may use it
     stopsAtOnce: it has no grace period */}}
{{- define "flotilla.jobPod" -}}
{{- $job := last . -}}
{{- with first . -}}
{{- $jobs := default dict .Values.jobs -}}
{{- /* An ordinary sidecar would keep the pod from ending. So might those of `podAnnotations`. */}}
{{- $sidecars := dict "sidecar.istio.io/nativeSidecar" "true" "config.alpha.linkerd.io/proxy-enable-native-sidecar" "true" -}}
metadata:
  labels:
    {{- include "flotilla.jobLabels" (list . $job.task) | nindent 4 }}
    {{- with merge (dict) (default dict $jobs.podLabels) .Values.podLabels .Values.commonLabels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  annotations:
    {{- merge (dict) (default dict $jobs.podAnnotations) .Values.commonAnnotations $sidecars | toYaml | nindent 4 }}
spec:
  restartPolicy: Never
  {{- if $job.stopsAtOnce }}
  terminationGracePeriodSeconds: 1
  {{- end }}
  {{- with $job.account }}
  serviceAccountName: {{ . }}
  {{- end }}
  automountServiceAccountToken: {{ default false $job.hasToken }}
  {{- include "flotilla.podSettings" . | nindent 2 }}
  {{- with pick (default dict .Values.affinity) "nodeAffinity" }}
  affinity:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  containers:
    - name: {{ default $job.task $job.name }}
      image: {{ include "flotilla.image" . }}
      imagePullPolicy: {{ .Values.image.pullPolicy }}
      {{- range $key, $value := $job.container }}
      {{- if $value }}
      {{- dict $key $value | toYaml | nindent 6 }}
      {{- end }}
      {{- end }}
      {{- if not $job.container.resources }}
      resources:
        {{- include "flotilla.jobResources" (list . dict) | nindent 8 }}
      {{- end }}
      securityContext:
        {{- toYaml .Values.containerSecurityContext | nindent 8 }}
  {{- with $job.mounts }}
      volumeMounts:
        {{- range . }}
        - name: {{ .name }}
          mountPath: {{ .path }}
        {{- end }}
  volumes:
    {{- range . }}
    - name: {{ .name }}
      {{- if .secret }}
      secret:
        secretName: {{ toYaml .secret }}
        defaultMode: 0440
        optional: {{ default false .optional }}
      {{- else }}
      {{- toYaml .source | nindent 6 }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end -}}
{{- end -}}

{{/* The `env` and `mounts` with which a job uses the admin API, as JSON. */}}
{{- define "flotilla.adminAccess" -}}
{{- $env := include "flotilla.adminTlsEnv" . | default "[]" | fromYamlArray -}}
{{- if .Values.admin.tokens.existingSecret -}}
{{- $env = append $env (dict "name" "FLOTILLA_TOKEN_FILE" "value" (print "/etc/flotilla/admin-tokens/" .Values.admin.tokens.writeKey)) -}}
{{- end -}}
{{- $mounts := list -}}
{{- range include "flotilla.secretMounts" . | fromJsonArray -}}
{{- if has .name (list "admin-tls" "admin-tokens") -}}{{- $mounts = append $mounts . -}}{{- end -}}
{{- end -}}
{{- dict "env" $env "mounts" $mounts | toJson -}}
{{- end -}}
