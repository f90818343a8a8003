{{- range $name, $ingress := .Values.ingress }}
{{- if $ingress.enabled }}
{{- $host := required (printf "ingress.%s.host: is missing: set the name that clients connect to" $name) .host }}
{{- $port := ternary "admin" (include "flotilla.ingressListener" $) (eq $name "dashboard") }}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: {{ include "flotilla.fullname" $ }}-{{ $name }}
  namespace: {{ $.Release.Namespace }}
  labels:
    {{- include "flotilla.labels" $ | nindent 4 }}
  {{- include "flotilla.annotations" (list $ (default dict .annotations)) }}
spec:
  {{- with .className }}
  ingressClassName: {{ . }}
  {{- end }}
  {{- with .tlsSecret }}
  tls:
    - hosts: [{{ quote $host }}]
      secretName: {{ . }}
  {{- end }}
  rules:
    - host: {{ quote $host }}
      http:
        paths:
          - path: {{ dig $port "path" "" $.Values.listeners | default "/" | quote }}
            pathType: Prefix
            backend:
              service:
                name: {{ include "flotilla.fullname" $ }}-{{ $port }}
                port:
                  name: {{ $port }}
{{- end }}
{{- end }}
