{{/* `yes` if the values name a password file, keys for tokens or a login service, otherwise empty. */}}
{{- define "flotilla.knowsUsers" -}}
{{- $auth := default dict .Values.config.auth -}}
{{- $http := default dict $auth.http -}}
{{- if or .Values.auth.passwords.existingSecret .Values.auth.jwt.existingSecret $auth.password_file $auth.jwt_keys $auth.jwt_keys_url $http.url -}}
yes
{{- end -}}
{{- end -}}

{{/* Names of the listeners that admit clients without any credentials, separated by commas. */}}
{{- define "flotilla.openListeners" -}}
{{- $names := list -}}
{{- range include "flotilla.listeners" . | fromJsonArray -}}
{{- if and .allowAnonymous (not .needsCertificate) -}}{{- $names = append $names .name -}}{{- end -}}
{{- end -}}
{{- join "," $names -}}
{{- end -}}

{{/* Names of the listeners that are closed only by default, separated by commas: the values name no
     login for them, and do not set `allowAnonymous`. */}}
{{- define "flotilla.closedByDefault" -}}
{{- $names := list -}}
{{- if not (or (include "flotilla.knowsUsers" .) .Values.auth.clusterUsers) -}}
{{- range include "flotilla.listeners" . | fromJsonArray -}}
{{- if not (or .needsCertificate (hasKey (index $.Values.listeners .name) "allowAnonymous")) -}}
{{- $names = append $names .name -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- join "," $names -}}
{{- end -}}

{{/* Refuses to close an open listener by default. A release of 0.7.0 does not record its open
     listeners, so all of them count. Without look-ups, the hook makes this check. */}}
{{- define "flotilla.checkLockout" -}}
{{- with (lookup "v1" "ConfigMap" .Release.Namespace (print (include "flotilla.fullname" .) "-size")).data -}}
{{- $installed := . -}}
{{- $values := list -}}
{{- range include "flotilla.closedByDefault" $ | splitList "," | compact -}}
{{- if or (not (hasKey $installed "openListeners")) (has . (splitList "," $installed.openListeners)) -}}
{{- $values = append $values (printf "listeners.%s.allowAnonymous" .) -}}
{{- end -}}
{{- end -}}
{{- if $values -}}
{{- fail (printf "%s: not set, so this upgrade would lock out clients without a password. Set true to admit them, or false if all clients log in with users of `flotilla ctl users` (docs/operation/kubernetes.md)" (join ", " $values)) -}}
{{- end -}}
{{- end -}}
{{- end -}}
