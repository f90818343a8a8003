{{- $root := . -}}
# DNS names for connections between nodes. Also published for pods that are not ready, since a node
# needs the others to become ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "flotilla.headless" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "flotilla.labels" . | nindent 4 }}
    app.kubernetes.io/component: peers
  {{- include "flotilla.annotations" (list . (include "flotilla.sizeAnnotations" . | fromJson)) }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "flotilla.selectorLabels" . | nindent 4 }}
  ports:
    - name: peers
      port: {{ .Values.cluster.port }}
      targetPort: peers
      appProtocol: tcp
---
# Health checks, metrics, API and dashboard.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "flotilla.fullname" . }}-admin
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "flotilla.labels" . | nindent 4 }}
    app.kubernetes.io/component: admin
  {{- include "flotilla.annotations" (list . .Values.admin.annotations) }}
spec:
  type: ClusterIP
  selector:
    {{- include "flotilla.selectorLabels" . | nindent 4 }}
  ports:
    - name: admin
      port: {{ .Values.admin.port }}
      targetPort: admin
      appProtocol: {{ if dig "tls" "existingSecret" "" .Values.admin }}https{{ else }}http{{ end }}
{{- range include "flotilla.listeners" . | fromJsonArray }}
{{- if .service.enabled }}
{{- $service := .service }}
{{- $balanced := eq $service.type "LoadBalancer" }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "flotilla.fullname" $root }}-{{ .name }}
  namespace: {{ $root.Release.Namespace }}
  labels:
    {{- include "flotilla.labels" $root | nindent 4 }}
    app.kubernetes.io/component: {{ .name }}
    {{- with $service.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  {{- include "flotilla.annotations" (list $root $service.annotations) }}
spec:
  type: {{ $service.type }}
  {{- if and $balanced $service.loadBalancerClass }}
  loadBalancerClass: {{ $service.loadBalancerClass }}
  {{- end }}
  {{- if and $balanced $service.loadBalancerIP }}
  loadBalancerIP: {{ $service.loadBalancerIP }}
  {{- end }}
  {{- if and $balanced $service.loadBalancerSourceRanges }}
  loadBalancerSourceRanges:
    {{- toYaml $service.loadBalancerSourceRanges | nindent 4 }}
  {{- end }}
  {{- if and $balanced (hasKey $service "allocateLoadBalancerNodePorts") }}
  allocateLoadBalancerNodePorts: {{ $service.allocateLoadBalancerNodePorts }}
  {{- end }}
  {{- if and (ne $service.type "ClusterIP") $service.externalTrafficPolicy }}
  externalTrafficPolicy: {{ $service.externalTrafficPolicy }}
  {{- end }}
  {{- with $service.internalTrafficPolicy }}
  internalTrafficPolicy: {{ . }}
  {{- end }}
  {{- with $service.ipFamilyPolicy }}
  ipFamilyPolicy: {{ . }}
  {{- end }}
  selector:
    {{- include "flotilla.selectorLabels" $root | nindent 4 }}
    {{- if (include "flotilla.backup" $root | fromJson).restore }}
    # No pod has this label: clients stay out until backup.restore is removed.
    app.kubernetes.io/component: closed-for-restore
    {{- end }}
  ports:
    - name: {{ .name }}
      port: {{ int (default .port $service.port) }}
      targetPort: {{ .name }}
      {{- /* A proxy that expects HTTP or TLS would refuse a PROXY header. */}}
      {{- $protocol := ternary .protocol "tcp" (eq .proxyProtocol "off") }}
      appProtocol: {{ if hasPrefix "ws" $protocol }}kubernetes.io/{{ end }}{{ $protocol }}
      {{- if and (ne $service.type "ClusterIP") $service.nodePort }}
      nodePort: {{ int $service.nodePort }}
      {{- end }}
{{- end }}
{{- end }}
