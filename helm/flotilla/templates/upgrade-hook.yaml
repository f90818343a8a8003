{{- if include "flotilla.hasHook" . -}}
{{- $full := include "flotilla.fullname" . -}}
{{- $secrets := include "flotilla.secretMounts" . | fromJsonArray -}}
{{- $extra := include "flotilla.hookEnvironment" . | fromJson -}}
{{- $account := include "flotilla.serviceAccountName" . -}}
# The configuration that the hook checks. No node reads this copy.
apiVersion: v1
kind: ConfigMap
{{ include "flotilla.hookMetadata" (list . (dict "helm.sh/hook-weight" "-1")) }}
{{ include "flotilla.configData" . }}
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
{{ include "flotilla.hookMetadata" (list . (dict "helm.sh/hook-weight" "-1")) }}
spec:
  podSelector:
    matchLabels:
      {{- include "flotilla.hookLabels" . | nindent 6 }}
  policyTypes: [Ingress, Egress]
  egress:
    {{- include "flotilla.egress" . | nindent 4 }}
{{- end }}
---
# Checks the new image and configuration, and moves the data off the pods that the upgrade removes.
apiVersion: batch/v1
kind: Job
{{ include "flotilla.hookMetadata" (list . (dict "helm.sh/hook-output-log-policy" "hook-failed")) }}
spec:
  backoffLimit: 0
  activeDeadlineSeconds: 3600
  ttlSecondsAfterFinished: 86400
  template:
    metadata:
      labels:
        {{- include "flotilla.hookLabels" . | nindent 8 }}
        {{- with merge (dict) .Values.podLabels .Values.commonLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      restartPolicy: Never
      # The hook of an abandoned upgrade must not work beside the next one.
      terminationGracePeriodSeconds: 1
      {{- /* An account that comes with this upgrade does not exist yet. */}}
      {{- if or (not .Values.serviceAccount.create) (lookup "v1" "ServiceAccount" .Release.Namespace $account) }}
      serviceAccountName: {{ $account }}
      {{- end }}
      {{- include "flotilla.jobPodSettings" . | nindent 6 }}
      containers:
        - name: flotilla
          image: {{ include "flotilla.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args:
            - prepare-upgrade
            - --config=/etc/flotilla/config/flotilla.toml
            - --stateful-set={{ $full }}
            - --service={{ include "flotilla.domain" . }}
            - --pods={{ int .Values.replicaCount }}
            {{- range include "flotilla.pendingFolders" . | fromJsonArray }}
            - {{ print "--pending=" . | quote }}
            {{- end }}
          env:
            # The configuration is checked as that of the first pod.
            - name: POD_NAME
              value: {{ $full }}-0
            - name: FLOTILLA__CLUSTER__ADVERTISE
              value: {{ include "flotilla.advertise" . }}
            {{- with $extra.env }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          {{- with $extra.envFrom }}
          envFrom:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          {{- include "flotilla.testLimits" . | nindent 10 }}
          volumeMounts:
            - name: config
              mountPath: /etc/flotilla/config
              readOnly: true
            {{- range $secrets }}
            - name: {{ .name }}
              mountPath: {{ .path }}
              readOnly: true
            {{- end }}
      volumes:
        - name: config
          configMap:
            name: {{ $full }}-upgrade
        {{- /* Optional, so that the hook starts and names a missing file. */}}
        {{- range $secrets }}
        - name: {{ .name }}
          secret:
            secretName: {{ toYaml .secret }}
            defaultMode: 0440
            optional: true
        {{- end }}
{{- end }}
