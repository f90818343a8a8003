{{- include "flotilla.check" . -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "flotilla.configMap" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "flotilla.labels" . | nindent 4 }}
  {{- /* Argo CD cannot look up which ConfigMaps are still mounted, so it keeps all. */}}
  {{- include "flotilla.annotations" (list . (dict "argocd.argoproj.io/sync-options" "Prune=false" "argocd.argoproj.io/compare-options" "IgnoreExtraneous")) }}
{{ include "flotilla.configData" . }}
{{- range $name, $data := include "flotilla.earlierConfigMaps" . | fromJson }}
---
# For pods of an earlier revision. The first upgrade after their end removes it.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  namespace: {{ $.Release.Namespace }}
  labels:
    {{- include "flotilla.labels" $ | nindent 4 }}
  {{- include "flotilla.annotations" (list $ dict) }}
data: {{ toJson $data }}
{{- end }}
---
# The next upgrade compares its values with these, since a stopped cluster cannot report them.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "flotilla.fullname" . }}-size
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "flotilla.labels" . | nindent 4 }}
  {{- include "flotilla.annotations" (list . (include "flotilla.sizeAnnotations" . | fromJson)) }}
data:
  replicaCount: {{ quote .Values.replicaCount }}
  openListeners: {{ include "flotilla.openListeners" . | quote }}
