{{- $root := . -}}
{{- range include "flotilla.listeners" . | fromJsonArray }}
{{- if and .encrypted .tls.certManager.issuerRef }}
{{- $service := printf "%s-%s" (include "flotilla.fullname" $root) .name }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ include "flotilla.listenerSecret" (list $root .) }}
  namespace: {{ $root.Release.Namespace }}
  labels:
    {{- include "flotilla.labels" $root | nindent 4 }}
  {{- include "flotilla.annotations" (list $root dict) }}
spec:
  secretName: {{ include "flotilla.listenerSecret" (list $root .) }}
  dnsNames:
    {{- if dig "serviceNames" true .tls.certManager }}
    - {{ $service }}.{{ $root.Release.Namespace }}.svc
    - {{ $service }}.{{ $root.Release.Namespace }}.svc.{{ $root.Values.clusterDomain }}
    {{- else if not .tls.certManager.dnsNames }}
    {{- fail (printf "listeners.%s.tls.certManager.dnsNames: without serviceNames, the certificate needs a name here" .name) }}
    {{- end }}
    {{- with .tls.certManager.dnsNames }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  usages: [server auth, digital signature, key encipherment]
  duration: {{ default "2160h" .tls.certManager.duration }}
  renewBefore: {{ default "720h" .tls.certManager.renewBefore }}
  privateKey:
    algorithm: ECDSA
    size: 256
    rotationPolicy: Always
  issuerRef:
    {{- toYaml .tls.certManager.issuerRef | nindent 4 }}
{{- end }}
{{- end }}
