{{- $plain := "" -}}
{{- range include "flotilla.listeners" . | fromJsonArray -}}
{{- if and (eq .protocol "tcp") .service.enabled (ne .proxyProtocol "required") (not $plain) -}}
{{- $plain = printf "%s-%s:%d" (include "flotilla.fullname" $) .name (int (default .port .service.port)) -}}
{{- end -}}
{{- end -}}
{{- $user := dig "user" "existingSecret" "" .Values.test -}}
{{- $tokens := .Values.admin.tokens.existingSecret -}}
{{- $tls := dig "tls" "existingSecret" "" .Values.admin -}}
# A single container that is kept until the next test: older versions of `helm test --logs` only
# show one container, and read its log after the test.
apiVersion: v1
kind: Pod
metadata:
  name: {{ include "flotilla.fullname" . }}-test
  namespace: {{ .Release.Namespace }}
  labels:
    app.kubernetes.io/name: {{ include "flotilla.name" . }}-test
    app.kubernetes.io/instance: {{ .Release.Name }}
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation
spec:
  restartPolicy: Never
  automountServiceAccountToken: false
  enableServiceLinks: false
  {{- with .Values.image.pullSecrets }}
  imagePullSecrets:
    {{- range . }}
    - name: {{ . }}
    {{- end }}
  {{- end }}
  securityContext:
    {{- include "flotilla.podSecurityContext" . | nindent 4 }}
  containers:
    - name: smoke-test
      image: {{ include "flotilla.image" . }}
      imagePullPolicy: {{ .Values.image.pullPolicy }}
      args:
        - smoke-test
        - --admin={{ include "flotilla.fullname" . }}-admin:{{ int .Values.admin.port }}
        {{- if and $plain .Values.test.messages }}
        - --mqtt={{ $plain }}
        - {{ printf "--topic=%s" (dig "topic" "flotilla-smoke-test" .Values.test) | quote }}
        {{- if $user }}
        - --user-dir=/etc/flotilla/test-user
        {{- end }}
        {{- end }}
      {{- if or $tokens $tls }}
      env:
        {{- with include "flotilla.adminTlsEnv" . }}
        {{- . | nindent 8 }}
        {{- end }}
        {{- if $tokens }}
        # Requests from other pods need an API token. Without one, the test skips the members.
        - name: FLOTILLA_TOKEN_FILE
          value: {{ printf "/etc/flotilla/admin-tokens/%s" .Values.admin.tokens.writeKey }}
        {{- end }}
      {{- end }}
      {{- if or $tokens $user $tls }}
      volumeMounts:
        {{- if $tls }}
        - name: admin-tls
          mountPath: /etc/flotilla/admin-tls
          readOnly: true
        {{- end }}
        {{- if $tokens }}
        - name: admin-tokens
          mountPath: /etc/flotilla/admin-tokens
          readOnly: true
        {{- end }}
        {{- if $user }}
        - name: test-user
          mountPath: /etc/flotilla/test-user
          readOnly: true
        {{- end }}
      {{- end }}
      {{- include "flotilla.testLimits" . | nindent 6 }}
  {{- if or $tokens $user $tls }}
  volumes:
    {{- range $volume, $secret := dict "admin-tls" $tls "admin-tokens" $tokens "test-user" $user }}
    {{- if $secret }}
    - name: {{ $volume }}
      secret:
        secretName: {{ $secret }}
        defaultMode: 0440
    {{- end }}
    {{- end }}
  {{- end }}
