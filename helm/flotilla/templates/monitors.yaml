{{- with .Values.metrics.serviceMonitor -}}
{{- if .enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "flotilla.fullname" $ }}
  namespace: {{ default $.Release.Namespace .namespace }}
  labels:
    {{- include "flotilla.labels" $ | nindent 4 }}
    {{- with .labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  {{- include "flotilla.annotations" (list $ dict) }}
spec:
  namespaceSelector:
    matchNames: [{{ $.Release.Namespace }}]
  selector:
    matchLabels:
      {{- include "flotilla.selectorLabels" $ | nindent 6 }}
      app.kubernetes.io/component: admin
  endpoints:
    - port: admin
      path: /metrics
      {{- with include "flotilla.adminTlsScrape" $ }}
      {{- . | nindent 6 }}
      {{- end }}
      interval: {{ .interval }}
      scrapeTimeout: {{ .scrapeTimeout }}
      relabelings:
        # Labels used by the alert rules and the dashboard. The pod name stays the same when its
        # address changes.
        - targetLabel: job
          replacement: flotilla
        - targetLabel: release
          replacement: {{ $.Release.Name }}
        - sourceLabels: [__meta_kubernetes_pod_name]
          targetLabel: instance
        {{- with .relabelings }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- with .metricRelabelings }}
      metricRelabelings:
        {{- toYaml . | nindent 8 }}
      {{- end }}
{{- end }}
{{- end }}
{{- with .Values.metrics.podMonitor -}}
{{- if .enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "flotilla.fullname" $ }}
  namespace: {{ default $.Release.Namespace .namespace }}
  labels:
    {{- include "flotilla.labels" $ | nindent 4 }}
    {{- with .labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  {{- include "flotilla.annotations" (list $ dict) }}
spec:
  namespaceSelector:
    matchNames: [{{ $.Release.Namespace }}]
  selector:
    matchLabels:
      {{- include "flotilla.selectorLabels" $ | nindent 6 }}
  podMetricsEndpoints:
    - port: admin
      path: /metrics
      {{- with include "flotilla.adminTlsScrape" $ }}
      {{- . | nindent 6 }}
      {{- end }}
      interval: {{ .interval }}
      scrapeTimeout: {{ .scrapeTimeout }}
      relabelings:
        # Labels used by the alert rules and the dashboard. The pod name stays the same when its
        # address changes.
        - targetLabel: job
          replacement: flotilla
        - targetLabel: release
          replacement: {{ $.Release.Name }}
        - sourceLabels: [__meta_kubernetes_pod_name]
          targetLabel: instance
        {{- with .relabelings }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- with .metricRelabelings }}
      metricRelabelings:
        {{- toYaml . | nindent 8 }}
      {{- end }}
{{- end }}
{{- end }}
