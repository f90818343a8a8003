{{- if .Values.networkPolicy.enabled -}}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "flotilla.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "flotilla.labels" . | nindent 4 }}
  {{- include "flotilla.annotations" (list . dict) }}
spec:
  podSelector:
    matchLabels:
      {{- include "flotilla.selectorLabels" . | nindent 6 }}
  policyTypes: [Ingress, Egress]
  ingress:
    # Only other nodes, and the hook of the next upgrade.
    - from:
        - podSelector:
            matchLabels:
              {{- include "flotilla.selectorLabels" . | nindent 14 }}
        - podSelector:
            matchLabels:
              {{- include "flotilla.jobLabels" (list . "upgrade") | nindent 14 }}
      ports:
        - port: {{ .Values.cluster.port }}
          protocol: TCP
    - from:
        {{- if .Values.networkPolicy.adminFrom }}
        {{- toYaml .Values.networkPolicy.adminFrom | nindent 8 }}
        {{- $backup := include "flotilla.backup" . | fromJson }}
        {{- if or $backup.enabled $backup.restore }}
        - podSelector:
            matchLabels:
              {{- include "flotilla.jobLabels" (list . "backup") | nindent 14 }}
        {{- end }}
        {{- else }}
        - namespaceSelector: {}
        {{- end }}
      ports:
        - port: {{ .Values.admin.port }}
          protocol: TCP
    {{- range include "flotilla.listeners" . | fromJsonArray }}
    # {{ .name }}
    - ports:
        - port: {{ int .port }}
          protocol: TCP
      {{- if .allowFrom }}
      from:
        {{- toYaml .allowFrom | nindent 8 }}
      {{- else if not (or .external (eq .name (include "flotilla.ingressListener" $))) }}
      from:
        - podSelector: {}
      {{- end }}
    {{- end }}
    {{- with .Values.networkPolicy.extraIngress }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  egress:
    {{- include "flotilla.egress" . | nindent 4 }}
    {{- if dig "allowTargets" true .Values.networkPolicy }}
    {{- with include "flotilla.targetEgress" . }}
    {{- . | nindent 4 }}
    {{- end }}
    {{- end }}
{{- end }}
