{{- with .Values.metrics.prometheusRule -}}
{{- if .enabled -}}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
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
  {{- /* Browsers cannot reach pods, so a fixed address replaces the group that selects a node. */}}
  {{- $rules := $.Files.Get "files/alerts.yml" | splitList "\n  - name: flotilla-runbooks" | first }}
  {{- $base := `{{ or $externalLabels.flotilla_runbooks "http://127.0.0.1:9100/runbooks" }}` }}
  {{- with .runbookUrl }}
  {{- $base = trimSuffix "/" . | replace "'" "%27" }}
  {{- end }}
  {{- $rules = regexReplaceAllLiteral `runbook_url: '.*}}` $rules (print "runbook_url: '" $base) }}
  {{- $rules | nindent 2 }}
  {{- with .extraGroups }}
  {{- toYaml . | nindent 4 }}
  {{- end }}
{{- end }}
{{- end }}
