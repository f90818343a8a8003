{{- define "flotilla.name" -}}
{{- default .Chart.Name .Values.nameOverride | trunc 40 | trimSuffix "-" -}}
{{- end -}}

{{/* Base name of all objects. 40 characters leave room for suffixes, such as pod ordinals. */}}
{{- define "flotilla.fullname" -}}
{{- if .Values.fullnameOverride -}}
{{- .Values.fullnameOverride | trunc 40 | trimSuffix "-" -}}
{{- else -}}
{{- $name := include "flotilla.name" . -}}
{{- if contains $name .Release.Name -}}
{{- .Release.Name | trunc 40 | trimSuffix "-" -}}
{{- else -}}
{{- printf "%s-%s" .Release.Name $name | trunc 40 | trimSuffix "-" -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{- define "flotilla.headless" -}}{{ include "flotilla.fullname" . }}-headless{{- end -}}

{{/* DNS domain of the pods. They reach each other as POD.DOMAIN. */}}
{{- define "flotilla.domain" -}}
{{ include "flotilla.headless" . }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end -}}

{{/* Address of a pod for the other nodes. Kubernetes fills in the variable. */}}
{{- define "flotilla.advertise" -}}
$(POD_NAME).{{ include "flotilla.domain" . }}:{{ .Values.cluster.port }}
{{- end -}}

{{/* Labels that select the pods. They must never change, so they contain no version. Volume claims
     only have these labels, since claim templates cannot be changed. */}}
{{- define "flotilla.selectorLabels" -}}
app.kubernetes.io/name: {{ include "flotilla.name" . }}
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end -}}

{{- define "flotilla.labels" -}}
{{ include "flotilla.selectorLabels" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- with .Values.commonLabels }}
{{ toYaml . }}
{{- end }}
{{- end -}}

{{/* Common and own annotations of an object. Argument: a list of context and own annotations. */}}
{{- define "flotilla.annotations" -}}
{{- $all := merge (dict) (index . 1) (index . 0).Values.commonAnnotations -}}
{{- with $all }}
  annotations:
    {{- toYaml . | nindent 4 }}
{{- end }}
{{- end -}}

{{/* The annotations, as JSON, of an object that holds data. Helm, Flux and Argo CD each need their
     own to keep it when it leaves the rendering, or when the release is removed. */}}
{{- define "flotilla.kept" -}}
{{- dict "helm.sh/resource-policy" "keep" "kustomize.toolkit.fluxcd.io/prune" "disabled"
      "argocd.argoproj.io/sync-options" "Prune=false,Delete=false"
      "argocd.argoproj.io/compare-options" "IgnoreExtraneous" | toJson -}}
{{- end -}}

{{- define "flotilla.serviceAccountName" -}}
{{- if .Values.serviceAccount.create -}}
{{- default (include "flotilla.fullname" .) .Values.serviceAccount.name -}}
{{- else -}}
{{- default "default" .Values.serviceAccount.name -}}
{{- end -}}
{{- end -}}

{{- define "flotilla.image" -}}
{{- if .Values.image.digest -}}
{{ .Values.image.repository }}@{{ .Values.image.digest }}
{{- else -}}
{{ .Values.image.repository }}:{{ default .Chart.AppVersion .Values.image.tag }}
{{- end -}}
{{- end -}}

{{/* Enabled listeners with all defaults, sorted by name, as JSON. */}}
{{- define "flotilla.listeners" -}}
{{- $all := list -}}
{{- range $name := keys .Values.listeners | sortAlpha -}}
{{- $given := index $.Values.listeners $name -}}
{{- $base := dict "name" $name "enabled" true "insecure" false "allowAnonymous" false "path" "" "allowedOrigins" list
      "proxyProtocol" "off" "proxyTrusted" list "tcpKeepalive" "" "tcpUserTimeout" "" "allowFrom" list -}}
{{- $service := dict "enabled" true "type" "ClusterIP" "exposePlainText" false "annotations" dict "labels" dict -}}
{{- $tls := dict "existingSecret" "" "certManager" dict "clientCa" dict -}}
{{- $listener := mergeOverwrite $base (deepCopy $given) -}}
{{- $_ := set $listener "service" (mergeOverwrite $service (default dict $given.service | deepCopy)) -}}
{{- $_ := set $listener "tls" (mergeOverwrite $tls (default dict $given.tls | deepCopy)) -}}
{{- $_ := set $listener "encrypted" (has $listener.protocol (list "tls" "wss")) -}}
{{- $clientCa := $listener.tls.clientCa -}}
{{- $_ := set $listener "needsCertificate" (and (not (empty $clientCa.existingSecret)) (not $clientCa.optional)) -}}
{{- $_ := set $listener "external" (and $listener.service.enabled (ne $listener.service.type "ClusterIP")) -}}
{{- if $listener.enabled -}}
{{- $all = append $all $listener -}}
{{- end -}}
{{- end -}}
{{- toJson $all -}}
{{- end -}}

{{/* Secret with the certificate of a listener. Argument: a list of context and listener. */}}
{{- define "flotilla.listenerSecret" -}}
{{- $listener := index . 1 -}}
{{- if $listener.tls.existingSecret -}}
{{ $listener.tls.existingSecret }}
{{- else -}}
{{ include "flotilla.fullname" (index . 0) }}-{{ $listener.name }}-tls
{{- end -}}
{{- end -}}

{{- define "flotilla.clusterSecret" -}}
{{- if eq .Values.cluster.tls.mode "existing-secret" -}}
{{ .Values.cluster.tls.existingSecret }}
{{- else -}}
{{ include "flotilla.fullname" . }}-cluster-tls
{{- end -}}
{{- end -}}

{{/* Secret with the CAs that nodes accept, if it is not the one with their certificate. Otherwise
     empty. Uses `dig`, since `helm upgrade --reuse-values` does not add defaults for values that
     are new in a release. */}}
{{- define "flotilla.authoritiesSecret" -}}
{{- dig "ca" "existingSecret" "" .Values.cluster.tls -}}
{{- end -}}

{{/* Replicas of a shard: the configured number, or the number of nodes if that is lower. */}}
{{- define "flotilla.replicationFactor" -}}
{{- $cluster := default dict .Values.config.cluster -}}
{{- min (int .Values.replicaCount) (int (default 3 $cluster.replication_factor)) -}}
{{- end -}}

{{/* Number of pods that may be unavailable while every Raft group, of shards and of the cluster's
     metadata, keeps its majority. */}}
{{- define "flotilla.maxUnavailable" -}}
{{- $cluster := default dict .Values.config.cluster -}}
{{- $voters := min (int .Values.replicaCount) (int (default 5 $cluster.meta_voters_max)) -}}
{{- div (sub (min $voters (int (include "flotilla.replicationFactor" .))) 1) 2 -}}
{{- end -}}

{{/* Has a default, since `helm upgrade --reuse-values` does not add new values. */}}
{{- define "flotilla.updateStrategy" -}}{{ default "RollingUpdate" .Values.updateStrategy }}{{- end -}}

{{/* Checksum of the pod template. An upgrade that changes it replaces the pods. */}}
{{- define "flotilla.podChecksum" -}}
{{- include "flotilla.podTemplate" . | fromYaml | toJson | sha256sum -}}
{{- end -}}

{{/* Grace period: removal from load balancers, shutdown of the node, and a margin of 20 s. */}}
{{- define "flotilla.gracePeriod" -}}
{{- $needed := add (int .Values.drain.loadBalancerSeconds) (int .Values.drain.stopSeconds) 20 -}}
{{- $given := .Values.drain.terminationGracePeriodSeconds -}}
{{- if kindIs "invalid" $given -}}
{{- $needed -}}
{{- else if lt (int64 $given) $needed -}}
{{- fail (printf "drain.terminationGracePeriodSeconds: %d is too short, and the node would be killed during its shutdown: set at least %d (drain.loadBalancerSeconds + drain.stopSeconds + 20)" (int64 $given) $needed) -}}
{{- else -}}
{{- int64 $given -}}
{{- end -}}
{{- end -}}

{{/* Security context of the pods. OpenShift assigns ids from a range of the namespace and refuses
     others, so the default ids are left out there. Pods that already run with them keep them, since
     they own the files on their volumes. */}}
{{- define "flotilla.podSecurityContext" -}}
{{- $context := default dict .Values.podSecurityContext -}}
{{- $hasDefaultIds := and (eq (int $context.runAsUser) 65532) (eq (int $context.runAsGroup) 65532) (eq (int $context.fsGroup) 65532) -}}
{{- if and $hasDefaultIds (.Capabilities.APIVersions.Has "security.openshift.io/v1") -}}
{{- $set := include "flotilla.running" . | default "{}" | fromJson -}}
{{- $user := dig "spec" "template" "spec" "securityContext" "runAsUser" 0 $set -}}
{{- if not (and (eq (int $user) 65532) (dig "status" "replicas" 0 $set)) -}}
{{- $context = omit $context "runAsUser" "runAsGroup" "fsGroup" -}}
{{- end -}}
{{- end -}}
{{- toYaml $context -}}
{{- end -}}

{{/* Variables with which `flotilla ctl` reaches an admin listener with HTTPS. Otherwise empty. */}}
{{- define "flotilla.adminTlsEnv" -}}
{{- if dig "tls" "existingSecret" "" .Values.admin -}}
- name: FLOTILLA_TLS_SERVER_NAME
  value: {{ .Values.admin.tls.serverName | quote }}
{{- with dig "caKey" "ca.crt" .Values.admin.tls }}
- name: FLOTILLA_CA_FILE
  value: /etc/flotilla/admin-tls/{{ . }}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* Fields of a monitor's endpoint for an admin listener with HTTPS. Otherwise empty. */}}
{{- define "flotilla.adminTlsScrape" -}}
{{- with dig "tls" "existingSecret" "" .Values.admin -}}
scheme: https
tlsConfig:
  serverName: {{ $.Values.admin.tls.serverName | quote }}
  {{- if dig "caKey" "ca.crt" $.Values.admin.tls }}
  ca:
    secret:
      name: {{ . }}
      key: {{ dig "caKey" "ca.crt" $.Values.admin.tls }}
  {{- end -}}
{{- end -}}
{{- end -}}

{{/* Name of the listener behind the Ingress. Empty without one. */}}
{{- define "flotilla.ingressListener" -}}
{{- with (.Values.ingress).websocket -}}{{- if .enabled -}}{{ default "ws" .listener }}{{- end -}}{{- end -}}
{{- end -}}

{{/* Claim for the data of a node. */}}
{{- define "flotilla.dataClaim" -}}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data
  {{- /* Nothing here may change between releases, since Kubernetes refuses changes of claim
         templates. */}}
  labels:
    {{- include "flotilla.selectorLabels" . | nindent 4 }}
  {{- with .Values.persistence.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  accessModes:
    {{- toYaml .Values.persistence.accessModes | nindent 4 }}
  {{- with .Values.persistence.storageClass }}
  storageClassName: {{ . }}
  {{- end }}
  resources:
    requests:
      storage: {{ .Values.persistence.size }}
{{- end -}}
