{{- $annotations := include "flotilla.sizeAnnotations" . | fromJson -}}
{{- $_ := set $annotations "checksum/pods" (include "flotilla.podChecksum" .) -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "flotilla.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "flotilla.labels" . | nindent 4 }}
  {{- include "flotilla.annotations" (list . $annotations) }}
spec:
  serviceName: {{ include "flotilla.headless" . }}
  replicas: {{ .Values.replicaCount }}
  # Nodes only become ready when a majority is running, so they have to start in parallel.
  podManagementPolicy: Parallel
  minReadySeconds: {{ .Values.minReadySeconds }}
  updateStrategy:
    {{- if eq (include "flotilla.updateStrategy" .) "OnDelete" }}
    type: OnDelete
    {{- else }}
    type: RollingUpdate
    rollingUpdate:
      partition: {{ .Values.updatePartition }}
    {{- end }}
  selector:
    matchLabels:
      {{- include "flotilla.selectorLabels" . | nindent 6 }}
  {{- if .Values.persistence.enabled }}
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: {{ .Values.persistence.whenDeleted }}
    whenScaled: {{ .Values.persistence.whenScaled }}
  {{- end }}
  {{- include "flotilla.podTemplate" . }}
  {{- define "flotilla.podTemplate" }}
  {{- $listeners := include "flotilla.listeners" . | fromJsonArray }}
  template:
    metadata:
      labels:
        {{- /* No chart version here: a new chart version alone must not restart the pods. */}}
        {{- include "flotilla.selectorLabels" . | nindent 8 }}
        {{- with merge (dict) .Values.podLabels .Values.commonLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      annotations:
        kubectl.kubernetes.io/default-container: flotilla
        {{- if .Values.restartOnConfigChange }}
        checksum/config: {{ include "flotilla.configChecksum" . }}
        {{- end }}
        {{- with merge (dict) .Values.podAnnotations .Values.commonAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      serviceAccountName: {{ include "flotilla.serviceAccountName" . }}
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: {{ include "flotilla.gracePeriod" . }}
      {{- include "flotilla.podSettings" . | nindent 6 }}
      {{- with .Values.affinity }}
      affinity:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- $spread := .Values.topologySpread }}
      {{- if or (ne $spread.hostname "off") (ne $spread.zone "off") $spread.extra }}
      topologySpreadConstraints:
        {{- range $key, $when := dict "kubernetes.io/hostname" $spread.hostname "topology.kubernetes.io/zone" $spread.zone }}
        {{- if ne $when "off" }}
        - maxSkew: 1
          topologyKey: {{ $key }}
          whenUnsatisfiable: {{ $when }}
          labelSelector:
            matchLabels:
              {{- include "flotilla.selectorLabels" $ | nindent 14 }}
        {{- end }}
        {{- end }}
        {{- with $spread.extra }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- end }}
      {{- with .Values.initContainers }}
      initContainers:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      containers:
        - name: flotilla
          image: {{ include "flotilla.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [start, --config, /etc/flotilla/config/flotilla.toml]
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            {{- if not (hasKey (dig "cluster" dict (default dict .Values.config) | default dict) "machine") }}
            # Sets cluster.machine. Versions without that key ignore this variable.
            - name: FLOTILLA_MACHINE
              valueFrom:
                fieldRef:
                  fieldPath: spec.nodeName
            {{- end }}
            - name: FLOTILLA__NODE__NAME
              value: $(POD_NAME)
            # The DNS name stays the same when the pod gets another address. Nodes resolve it for
            # each connection.
            - name: FLOTILLA__CLUSTER__ADVERTISE
              value: {{ include "flotilla.advertise" . }}
            {{- with .Values.zoneFromPodLabel }}
            - name: FLOTILLA__CLUSTER__ZONE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['{{ . }}']
            {{- end }}
            # For `flotilla ctl` in the pod: kubectl exec POD -- flotilla ctl cluster status
            {{- /* A listener on [::] accepts IPv4 too, and a pod without IPv6 may lack [::1]. */}}
            - name: FLOTILLA_ADMIN
              value: {{ printf "127.0.0.1:%d" (int .Values.admin.port) | quote }}
            {{- if .Values.admin.tokens.existingSecret }}
            - name: FLOTILLA_TOKEN_FILE
              value: {{ printf "/etc/flotilla/admin-tokens/%s" .Values.admin.tokens.writeKey }}
            {{- end }}
            {{- with include "flotilla.adminTlsEnv" . }}
            {{- . | nindent 12 }}
            {{- end }}
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          {{- with .Values.extraEnvFrom }}
          envFrom:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          ports:
            {{- range $listeners }}
            - name: {{ .name }}
              containerPort: {{ int .port }}
            {{- end }}
            - name: peers
              containerPort: {{ .Values.cluster.port }}
            - name: admin
              containerPort: {{ .Values.admin.port }}
          {{- with .Values.probes }}
          # Succeeds once the node has been ready: its data is loaded, and the cluster has a
          # majority.
          startupProbe:
            httpGet:
              path: /startupz
              port: admin
            periodSeconds: {{ .startup.periodSeconds }}
            failureThreshold: {{ .startup.failureThreshold }}
            timeoutSeconds: 2
          # Succeeds while the node can serve clients: it is a member, holds its lease, and is not
          # stopping. The job of a restore has to reach a cluster that waits for it.
          readinessProbe:
            httpGet:
              path: /readyz?exclude=open
              port: admin
            periodSeconds: {{ .readiness.periodSeconds }}
            failureThreshold: {{ .readiness.failureThreshold }}
            timeoutSeconds: {{ .readiness.timeoutSeconds }}
          # Succeeds while the process responds, independently of the cluster.
          livenessProbe:
            httpGet:
              path: /livez
              port: admin
            periodSeconds: {{ .liveness.periodSeconds }}
            failureThreshold: {{ .liveness.failureThreshold }}
            timeoutSeconds: {{ .liveness.timeoutSeconds }}
          {{- end }}
          {{- if gt (int .Values.drain.loadBalancerSeconds) 0 }}
          # Gives load balancers time to notice that the pod was removed from its services. SIGTERM
          # follows.
          lifecycle:
            preStop:
              sleep:
                seconds: {{ .Values.drain.loadBalancerSeconds }}
          {{- end }}
          {{- with .Values.resources }}
          resources:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          securityContext:
            {{- toYaml .Values.containerSecurityContext | nindent 12 }}
          volumeMounts:
            - name: data
              mountPath: /var/lib/flotilla
            # Mounted as folders, since Kubernetes does not update files mounted with subPath.
            - name: config
              mountPath: /etc/flotilla/config
              readOnly: true
            {{- range include "flotilla.secretMounts" . | fromJsonArray }}
            - name: {{ .name }}
              mountPath: {{ .path }}
              readOnly: true
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
        {{- with .Values.extraContainers }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      volumes:
        - name: config
          configMap:
            name: {{ include "flotilla.configMap" . }}
        {{- range include "flotilla.secretMounts" . | fromJsonArray }}
        - name: {{ .name }}
          secret:
            secretName: {{ toYaml .secret }}
            defaultMode: 0440
        {{- end }}
        {{- if not .Values.persistence.enabled }}
        - name: data
          emptyDir: {}
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  {{- end }}
  {{- if .Values.persistence.enabled }}
  volumeClaimTemplates:
    - {{ include "flotilla.dataClaim" . | indent 6 | trim }}
  {{- end }}
