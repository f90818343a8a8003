{{- $plain := "" -}}
{{- range include "flotilla.listeners" . | fromJsonArray -}}
{{- if and (eq .protocol "tcp") .service.enabled (ne .proxyProtocol "required") (not $plain) -}}
{{- $plain = printf "%s-%s:%d" (include "flotilla.fullname" $) .name (int (default .port .service.port)) -}}
{{- end -}}
{{- end -}}
{{- $full := include "flotilla.fullname" . -}}
{{- $admin := include "flotilla.adminAccess" . | fromJson -}}
{{- $mounts := $admin.mounts -}}
{{- $args := list "smoke-test" (printf "--admin=%s-admin:%d" $full (int .Values.admin.port)) -}}
{{- if and $plain .Values.test.messages -}}
{{- $args = concat $args (list (print "--mqtt=" $plain) (print "--topic=" (dig "topic" "flotilla-smoke-test" .Values.test))) -}}
{{- with dig "user" "existingSecret" "" .Values.test -}}
{{- $args = append $args "--user-dir=/etc/flotilla/test-user" -}}
{{- $mounts = append $mounts (dict "name" "test-user" "path" "/etc/flotilla/test-user" "secret" .) -}}
{{- end -}}
{{- end -}}
{{- $job := dict "task" "test" "name" "smoke-test" "account" (include "flotilla.serviceAccountName" .) "container" (dict "args" $args "env" $admin.env) "mounts" $mounts -}}
{{- $pod := include "flotilla.jobPod" (list . $job) | fromYaml -}}
{{- $name := include "flotilla.hookName" (list . (print $full "-test") (toJson $pod)) -}}
{{- $hook := dict "helm.sh/hook" "test" "helm.sh/hook-delete-policy" "before-hook-creation" -}}
{{- $_ := merge $pod.metadata (dict "name" $name "namespace" .Release.Namespace "annotations" $hook) -}}
# A single container that is kept until the next test: older versions of `helm test --logs` only
# show one container, and read its log after the test.
apiVersion: v1
kind: Pod
{{ toYaml $pod }}
