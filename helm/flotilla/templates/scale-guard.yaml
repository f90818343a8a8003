{{- if (.Values.scaleGuard).enabled -}}
{{- $full := include "flotilla.fullname" . -}}
{{- $name := printf "%s.%s.scale-guard" $full .Release.Namespace -}}
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $name }}
  labels:
    {{- include "flotilla.labels" . | nindent 4 }}
  {{- include "flotilla.annotations" (list . dict) }}
spec:
  failurePolicy: Fail
  matchConstraints:
    namespaceSelector:
      matchLabels:
        kubernetes.io/metadata.name: {{ quote .Release.Namespace }}
    resourceRules:
      - apiGroups: [apps]
        apiVersions: [v1]
        operations: [UPDATE]
        resources: [statefulsets, statefulsets/scale]
        resourceNames: [{{ $full }}]
  variables:
    # A Scale omits a count of 0, and has no annotations.
    - name: before
      expression: "has(oldObject.spec.replicas) ? oldObject.spec.replicas : 0"
    - name: after
      expression: "has(object.spec.replicas) ? object.spec.replicas : 0"
    - name: keepsAllPods
      expression: "variables.after == variables.before || variables.after >= (variables.before == 0 ? {{ int .Values.replicaCount }} : variables.before)"
    - name: isSafeStop
      expression: "variables.after == 0 && {{ and .Values.persistence.enabled (eq .Values.persistence.whenScaled "Retain") }}"
    - name: isConfirmed
      expression: >-
        has(object.metadata.annotations) && 'flotilla/scale-in-to' in object.metadata.annotations &&
        object.metadata.annotations['flotilla/scale-in-to'] == string(variables.after)
  validations:
    - expression: variables.keepsAllPods || variables.isSafeStop || variables.isConfirmed
      message: >-
        scaleGuard: fewer pods could cost shards their majority or their data. Lower replicaCount with `helm upgrade`,
        or run `flotilla ctl cluster scale-in` and set scaleGuard.scaleInTo (docs/operation/kubernetes.md)
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $name }}
  labels:
    {{- include "flotilla.labels" . | nindent 4 }}
  {{- include "flotilla.annotations" (list . dict) }}
spec:
  policyName: {{ $name }}
  validationActions: [Deny]
{{- end }}
