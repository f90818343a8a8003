{{/* `yes` if Helm itself applies this rendering, and so runs its hooks in order. Empty for `helm
     template` and Argo CD, where a look-up returns not even an empty list. */}}
{{- define "flotilla.isLive" -}}
{{- if lookup "v1" "ConfigMap" .Release.Namespace "" -}}yes{{- end -}}
{{- end -}}

{{/* `yes` if the hook runs before upgrades and rollbacks, otherwise empty. */}}
{{- define "flotilla.hasHook" -}}
{{- if dig "enabled" true (default dict .Values.upgradeHook) -}}yes{{- end -}}
{{- end -}}

{{/* `yes` if a Job creates the nodes' secret. A rendering without look-ups would replace it each time. */}}
{{- define "flotilla.hasSecretHook" -}}
{{- if not (include "flotilla.isLive" .) -}}yes{{- end -}}
{{- end -}}

{{/* Annotations of the objects that the scale guard checks, as JSON. The confirmation is also set
     without the guard, which may check a rollback to this revision. */}}
{{- define "flotilla.sizeAnnotations" -}}
{{- $annotations := dict -}}
{{- if (.Values.scaleGuard).enabled -}}
{{- $_ := set $annotations "flotilla/replicas" (toString .Values.replicaCount) -}}
{{- end -}}
{{- if or (.Values.scaleGuard).scaleInTo (and (include "flotilla.hasHook" .) (include "flotilla.isLive" .)) -}}
{{- $_ := set $annotations "flotilla/scale-in-to" (toString .Values.replicaCount) -}}
{{- end -}}
{{- toJson $annotations -}}
{{- end -}}

{{/* Name of a hook's Job or Pod. Helm replaces the previous one by its name. A plain apply cannot, so
     there the name changes with the content. Argument: a list of context, base name and content. */}}
{{- define "flotilla.hookName" -}}
{{ index . 1 }}{{ if not (include "flotilla.isLive" (first .)) }}-{{ last . | sha256sum | trunc 8 }}{{ end }}
{{- end -}}

{{/* Metadata of a hook's objects. Argument: a list of context, name, events and weight. */}}
{{- define "flotilla.hookMetadata" -}}
{{- $context := index . 0 -}}
{{- $hook := dict "helm.sh/hook" (index . 2) "helm.sh/hook-weight" (index . 3 | toString)
      "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" "helm.sh/hook-output-log-policy" "hook-failed" -}}
metadata:
  name: {{ index . 1 }}
  namespace: {{ $context.Release.Namespace }}
  labels:
    {{- include "flotilla.labels" $context | nindent 4 }}
    app.kubernetes.io/component: hook
  {{- include "flotilla.annotations" (list $context $hook) }}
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
