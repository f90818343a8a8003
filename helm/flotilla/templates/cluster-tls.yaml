{{- $mode := .Values.cluster.tls.mode -}}
{{- $name := include "flotilla.clusterSecret" . -}}
{{- $domain := include "flotilla.domain" . -}}
{{- $names := list $domain (printf "*.%s" $domain) -}}
{{- if eq $mode "chart" -}}
{{- $kept := lookup "v1" "Secret" .Release.Namespace $name -}}
{{- $data := dict -}}
{{- if $kept -}}
{{- /* A secret that a release has rendered stays in it, or Helm could not roll back. The hook's never enters one. */ -}}
{{- if not (dig "metadata" "labels" "flotilla/created-by" "" $kept) -}}{{- $data = $kept.data -}}{{- end -}}
{{- else if not (include "flotilla.hasSecretHook" .) -}}
{{- /* The authority's key is not kept: nobody can make further certificates with it. */ -}}
{{- $days := int .Values.cluster.tls.validityDays -}}
{{- $ca := genCA (printf "%s nodes" (include "flotilla.fullname" .)) $days -}}
{{- $node := genSignedCert $domain nil $names $days $ca -}}
{{- $data = dict "ca.crt" (b64enc $ca.Cert) "tls.crt" (b64enc $node.Cert) "tls.key" (b64enc $node.Key) -}}
{{- end -}}
{{- if $data -}}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "flotilla.labels" . | nindent 4 }}
  {{- include "flotilla.annotations" (list . (include "flotilla.kept" . | fromJson)) }}
type: kubernetes.io/tls
data:
  ca.crt: {{ index $data "ca.crt" }}
  tls.crt: {{ index $data "tls.crt" }}
  tls.key: {{ index $data "tls.key" }}
{{- end }}
{{- else if eq $mode "cert-manager" -}}
{{- $issuer := .Values.cluster.tls.certManager.issuerRef -}}
{{- if not $issuer -}}
{{- $issuer = dict "name" (printf "%s-cluster" (include "flotilla.fullname" .)) "kind" "Issuer" }}
# CA for the nodes of this cluster only.
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $issuer.name }}-root
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "flotilla.labels" . | nindent 4 }}
  {{- include "flotilla.annotations" (list . dict) }}
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $issuer.name }}-ca
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "flotilla.labels" . | nindent 4 }}
  {{- include "flotilla.annotations" (list . dict) }}
spec:
  isCA: true
  commonName: {{ include "flotilla.fullname" . }} nodes
  secretName: {{ $issuer.name }}-ca
  duration: {{ mul (int .Values.cluster.tls.validityDays) 24 }}h
  privateKey:
    algorithm: ECDSA
    size: 256
    # The default is Always since cert-manager 1.18. With a new key, nodes with old and new
    # certificates would refuse each other.
    rotationPolicy: Never
  issuerRef:
    name: {{ $issuer.name }}-root
    kind: Issuer
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $issuer.name }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "flotilla.labels" . | nindent 4 }}
  {{- include "flotilla.annotations" (list . dict) }}
spec:
  ca:
    secretName: {{ $issuer.name }}-ca
---
{{- end }}
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "flotilla.labels" . | nindent 4 }}
  {{- include "flotilla.annotations" (list . dict) }}
spec:
  secretName: {{ $name }}
  dnsNames:
    {{- toYaml $names | nindent 4 }}
  usages: [server auth, client auth, digital signature]
  duration: {{ .Values.cluster.tls.certManager.duration }}
  renewBefore: {{ .Values.cluster.tls.certManager.renewBefore }}
  privateKey:
    algorithm: ECDSA
    size: 256
    rotationPolicy: Always
  issuerRef:
    {{- toYaml $issuer | nindent 4 }}
{{- end }}
