{{- $secret := include "flotilla.clusterSecret" . -}}
{{- if and (eq .Values.cluster.tls.mode "chart") (include "flotilla.hasSecretHook" .) (not (lookup "v1" "Secret" .Release.Namespace $secret)) -}}
{{- $name := printf "%s-secret" (include "flotilla.fullname" .) -}}
{{- $events := "pre-install,pre-upgrade" -}}
{{- /* These weights follow the upgrade hook, so a refused upgrade creates no secret. */}}
{{- $metadata := include "flotilla.hookMetadata" (list . $name $events 1) -}}
apiVersion: v1
kind: ServiceAccount
{{ $metadata }}
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
{{ $metadata }}
rules:
  # Kubernetes cannot restrict `create` to a name.
  - {apiGroups: [""], resources: [secrets], verbs: [create]}
  - {apiGroups: [""], resources: [secrets], verbs: [patch], resourceNames: [{{ $secret }}]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
{{ include "flotilla.hookMetadata" (list . $name $events 2) }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}, namespace: {{ quote .Release.Namespace }}}
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
{{ $metadata }}
spec:
  podSelector:
    matchLabels:
      {{- include "flotilla.jobLabels" (list . "secret") | nindent 6 }}
  policyTypes: [Ingress, Egress]
  # No selector matches the API server, and its address and port vary.
  egress: [{}]
{{- end }}
{{- $args := list "create-secret" (print "--name=" $secret) (print "--domain=" (include "flotilla.domain" .))
      (print "--days=" (int .Values.cluster.tls.validityDays)) }}
{{- $labels := dict "flotilla/created-by" "hook" }}
{{- range $key, $value := merge $labels .Values.commonLabels }}
{{- $args = append $args (printf "--label=%s=%s" $key $value) }}
{{- end }}
{{- range $key, $value := merge (include "flotilla.kept" . | fromJson) .Values.commonAnnotations }}
{{- $args = append $args (printf "--annotation=%s=%s" $key $value) }}
{{- end }}
{{- $pod := include "flotilla.jobPod" (list . (dict "task" "secret" "account" $name "hasToken" true "container" (dict "args" $args))) }}
---
# Creates the certificates between nodes, unless they exist.
apiVersion: batch/v1
kind: Job
{{ include "flotilla.hookMetadata" (list . (include "flotilla.hookName" (list . $name $pod)) $events 3) }}
spec:
  backoffLimit: 2
  activeDeadlineSeconds: 3600
  ttlSecondsAfterFinished: 600
  template:
    {{- $pod | nindent 4 }}
{{- end }}
