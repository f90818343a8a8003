{{/* The values of `backup` as JSON, with the defaults that `helm upgrade --reuse-values` does not add. */}}
{{- define "flotilla.backup" -}}
{{- $defaults := dict "enabled" false "schedule" "0 2 * * *" "timeZone" "Etc/UTC" "keep" 7 "timeoutSeconds" 21600
      "existingClaim" "" "size" "20Gi" "storageClass" "" "resources" dict "restore" "" -}}
{{- mergeOverwrite $defaults (default dict .Values.backup | deepCopy) | toJson -}}
{{- end -}}

{{/* Labels of the pods that back up and restore. The services and policies of the nodes do not select them. */}}
{{- define "flotilla.backupLabels" -}}
app.kubernetes.io/name: {{ include "flotilla.name" . }}-backup
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end -}}

{{/* Template of a pod that runs `flotilla ctl` with the volume of the backups. Argument: a list of
     context and arguments. */}}
{{- define "flotilla.backupPod" -}}
{{- $arguments := index . 1 -}}
{{- with index . 0 -}}
{{- $backup := include "flotilla.backup" . | fromJson -}}
{{- $tls := dig "tls" "existingSecret" "" .Values.admin -}}
{{- $resources := dict "requests" (dict "cpu" "100m" "memory" "128Mi") "limits" (dict "memory" "1Gi") -}}
metadata:
  labels:
    {{- include "flotilla.backupLabels" . | nindent 4 }}
    {{- with .Values.commonLabels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  restartPolicy: Never
  serviceAccountName: {{ include "flotilla.serviceAccountName" . }}
  {{- include "flotilla.jobPodSettings" . | nindent 2 }}
  containers:
    - name: {{ first $arguments }}
      image: {{ include "flotilla.image" . }}
      imagePullPolicy: {{ .Values.image.pullPolicy }}
      args: {{ prepend $arguments "ctl" | toJson }}
      env:
        - name: FLOTILLA_ADMIN
          value: {{ include "flotilla.fullname" . }}-admin:{{ int .Values.admin.port }}
        - name: FLOTILLA_TOKEN_FILE
          value: {{ printf "/etc/flotilla/admin-tokens/%s" .Values.admin.tokens.writeKey }}
        {{- with include "flotilla.adminTlsEnv" . }}
        {{- . | nindent 8 }}
        {{- end }}
        # The root file system is read-only.
        - name: TMPDIR
          value: /backup
      resources:
        {{- default $resources $backup.resources | toYaml | nindent 8 }}
      securityContext:
        {{- toYaml .Values.containerSecurityContext | nindent 8 }}
      volumeMounts:
        - name: backup
          mountPath: /backup
        - name: admin-tokens
          mountPath: /etc/flotilla/admin-tokens
          readOnly: true
        {{- if $tls }}
        - name: admin-tls
          mountPath: /etc/flotilla/admin-tls
          readOnly: true
        {{- end }}
  volumes:
    - name: backup
      persistentVolumeClaim:
        claimName: {{ default (printf "%s-backup" (include "flotilla.fullname" .)) $backup.existingClaim }}
    - name: admin-tokens
      secret:
        secretName: {{ .Values.admin.tokens.existingSecret }}
        defaultMode: 0440
    {{- if $tls }}
    - name: admin-tls
      secret:
        secretName: {{ $tls }}
        defaultMode: 0440
    {{- end }}
{{- end -}}
{{- end -}}
