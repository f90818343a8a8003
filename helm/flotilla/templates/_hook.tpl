{{/* `yes` if the image is of a version without `prepare-upgrade` and `restore --wait`. */}}
{{- define "flotilla.hasOldImage" -}}
{{- if regexMatch "^v?0[.][12][.]" (toString .Values.image.tag) -}}yes{{- end -}}
{{- end -}}

{{/* `yes` if the hook runs before upgrades and rollbacks, otherwise empty. */}}
{{- define "flotilla.hasHook" -}}
{{- if and (dig "enabled" true (default dict .Values.upgradeHook)) (not (include "flotilla.hasOldImage" .)) -}}yes{{- end -}}
{{- end -}}

{{/* Labels of the hook's pod. The services and the disruption budget do not select it. */}}
{{- define "flotilla.hookLabels" -}}
app.kubernetes.io/name: {{ include "flotilla.name" . }}-upgrade
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end -}}

{{/* Metadata of the hook's objects. Argument: a list of context and further annotations. */}}
{{- define "flotilla.hookMetadata" -}}
{{- $context := index . 0 -}}
{{- $hook := dict "helm.sh/hook" "pre-upgrade,pre-rollback" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" -}}
metadata:
  name: {{ include "flotilla.fullname" $context }}-upgrade
  namespace: {{ $context.Release.Namespace }}
  labels:
    {{- include "flotilla.labels" $context | nindent 4 }}
  {{- include "flotilla.annotations" (list $context (merge $hook (index . 1))) }}
{{- end -}}

{{/* Folders whose files the hook may lack although the new pods get them, as a JSON list. */}}
{{- define "flotilla.pendingFolders" -}}
{{- $folders := list "/var/lib/flotilla" -}}
{{- /* Extra objects and a parent chart may bring any secret with the same upgrade. */}}
{{- range include "flotilla.secretMounts" . | fromJsonArray -}}
{{- if or .isMade $.Values.extraObjects (not $.Chart.IsRoot) -}}{{- $folders = append $folders .path -}}{{- end -}}
{{- end -}}
{{- range .Values.extraVolumeMounts -}}{{- $folders = append $folders .mountPath -}}{{- end -}}
{{- /* Annotations may have files injected, such as those of Vault. */}}
{{- if .Values.podAnnotations -}}
{{- range regexFindAll "\"/[^\"]+/" (toJson .Values.config) -1 -}}
{{- if not (hasPrefix "\"/etc/flotilla/" .) -}}{{- $folders = append $folders (trimPrefix "\"" .) -}}{{- end -}}
{{- end -}}
{{- end -}}
{{- uniq $folders | toJson -}}
{{- end -}}

{{/* `extraEnv` and `extraEnvFrom` as JSON, with optional sources: they may come with the upgrade. */}}
{{- define "flotilla.hookEnvironment" -}}
{{- $env := deepCopy (default list .Values.extraEnv) -}}
{{- $envFrom := deepCopy (default list .Values.extraEnvFrom) -}}
{{- range concat $env $envFrom -}}
{{- range pick (default . .valueFrom) "secretRef" "configMapRef" "secretKeyRef" "configMapKeyRef" -}}{{- $_ := set . "optional" true -}}{{- end -}}
{{- end -}}
{{- dict "env" $env "envFrom" $envFrom | toJson -}}
{{- end -}}
