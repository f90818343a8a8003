{{- $recover := default dict .Values.recover -}}
{{- $full := include "flotilla.fullname" . -}}
{{- $ordinals := default list $recover.from | toStrings -}}
{{- if and $recover (include "flotilla.isLive" .) -}}
{{- fail "recover: is not part of a release; use it with `helm template -s templates/recover.yaml` (docs/operation/recovery.md)" -}}
{{- end -}}
{{- if hasKey $recover "into" -}}
{{- if or (has (toString $recover.into) $ordinals) (ge (int $recover.into) (int .Values.replicaCount)) -}}
{{- fail "recover.into: name a pod below replicaCount that is not in recover.from" -}}
{{- end -}}
{{- $ordinals = append $ordinals (toString $recover.into) -}}
{{- $claim := include "flotilla.dataClaim" . | fromYaml -}}
{{- $_ := mergeOverwrite $claim.metadata (dict "name" (printf "data-%s-%s" $full (last $ordinals)) "namespace" .Release.Namespace) -}}
{{ toYaml $claim }}
{{- else }}
{{- range $ordinals }}
{{- if ge (int .) (int $.Values.replicaCount) }}
{{- fail (printf "recover.from: pod %s would not start, and the others would form an empty cluster; raise replicaCount, or set recover.into" .) }}
{{- end }}
{{- end }}
{{- end }}
{{- range $ordinals }}
{{- /* The image has no `sleep`. This preview waits for input that never comes, and leaves the claim alone. */}}
{{- $container := dict "args" (list "recover" "--data-dir=/idle" "--from=-") "stdin" true "resources" $.Values.resources }}
{{- $claim := dict "persistentVolumeClaim" (dict "claimName" (printf "data-%s-%s" $full .)) }}
{{- $mounts := list (dict "name" "data" "path" "/var/lib/flotilla" "source" $claim) (dict "name" "idle" "path" "/idle" "source" (dict "emptyDir" dict)) }}
{{- $job := dict "task" "recover" "account" (include "flotilla.serviceAccountName" $) "stopsAtOnce" true "container" $container "mounts" $mounts }}
{{- $pod := include "flotilla.jobPod" (list $ $job) | fromYaml }}
{{- $_ := merge $pod.metadata (dict "name" (printf "%s-recover-%s" $full .) "namespace" $.Release.Namespace) }}
---
# Holds one claim for `kubectl exec POD -- flotilla recover`.
apiVersion: v1
kind: Pod
{{ toYaml $pod }}
{{- end }}
