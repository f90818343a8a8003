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
  # The headless service records the size, also while there is no StatefulSet.
  # Unlike ConfigMaps, services are in the API server's cache anyway.
  paramKind: {apiVersion: v1, kind: Service}
  matchConstraints:
    namespaceSelector:
      matchLabels:
        kubernetes.io/metadata.name: {{ quote .Release.Namespace }}
    resourceRules:
      - apiGroups: [apps]
        apiVersions: [v1]
        operations: [CREATE, UPDATE]
        resources: [statefulsets, statefulsets/scale]
        resourceNames: [{{ $full }}]
      # A plain apply continues after a refusal. It must not lower the recorded size or start the hook.
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [UPDATE]
        resources: [services, configmaps]
        resourceNames: [{{ include "flotilla.headless" . }}, {{ $full }}-size]
      - apiGroups: [batch]
        apiVersions: [v1]
        operations: [CREATE]
        resources: [jobs]
  matchConditions:
    - name: belongs-to-release
      expression: "request.resource.resource != 'jobs' || request.name.matches('^{{ $full }}-upgrade(-[0-9a-f]{8})?$')"
  variables:
    - name: hasPods
      expression: "request.resource.resource == 'statefulsets'"
    - name: recorded
      expression: "int(params.metadata.?annotations[?'flotilla/replicas'].orValue('0'))"
    # A Scale omits a count of 0, and has no annotations.
    - name: running
      expression: "variables.hasPods && oldObject != null ? dyn(oldObject).spec.?replicas.orValue(0) : 0"
    - name: wanted
      expression: >-
        variables.hasPods ? dyn(object).spec.?replicas.orValue(0) :
        int(object.metadata.?annotations[?'flotilla/replicas'].orValue(string(variables.recorded)))
    - name: keepsAllPods
      expression: "variables.wanted >= (variables.running > 0 ? variables.running : variables.recorded)"
    - name: isSafeStop
      expression: "variables.wanted == 0 && (variables.running == 0 || {{ and .Values.persistence.enabled (eq .Values.persistence.whenScaled "Retain") }})"
    - name: isConfirmed
      expression: "object.metadata.?annotations[?'flotilla/scale-in-to'].orValue('') == string(variables.wanted)"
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
  paramRef:
    name: {{ include "flotilla.headless" . }}
    namespace: {{ .Release.Namespace }}
    parameterNotFoundAction: Allow
  validationActions: [Deny]
{{- end }}
