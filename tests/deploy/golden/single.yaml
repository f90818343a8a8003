---
# Source: flotilla/templates/serviceaccount.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: flotilla
  namespace: mqtt
  labels:
    app.kubernetes.io/name: flotilla
    app.kubernetes.io/instance: flotilla
    app.kubernetes.io/version: "0.3.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: flotilla-0.3.0
automountServiceAccountToken: false
---
# Source: flotilla/templates/cluster-tls.yaml
apiVersion: v1
kind: Secret
metadata:
  name: flotilla-cluster-tls
  namespace: mqtt
  labels:
    app.kubernetes.io/name: flotilla
    app.kubernetes.io/instance: flotilla
    app.kubernetes.io/version: "0.3.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: flotilla-0.3.0
  annotations:
    helm.sh/resource-policy: keep
type: kubernetes.io/tls
data:
  ca.crt: MADE
  tls.crt: MADE
  tls.key: MADE
---
# Source: flotilla/templates/configmap.yaml
apiVersion: v1
kind: ConfigMap
metadata:
  name: flotilla
  namespace: mqtt
  labels:
    app.kubernetes.io/name: flotilla
    app.kubernetes.io/instance: flotilla
    app.kubernetes.io/version: "0.3.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: flotilla-0.3.0
data:
  flotilla.toml: |
    # Generated from the values of the chart. All keys: docs/configuration.md.
    [admin]
    bind = "0.0.0.0:9100"
    [cluster]
    expect = 1
    listen = "0.0.0.0:7883"
    seeds = ["dns:flotilla-headless.mqtt.svc.cluster.local:7883"]
    [log]
    format = "json"
    [node]
    data_dir = "/var/lib/flotilla"
    stop_timeout = "30s"
    [cluster.tls]
    ca = "/etc/flotilla/cluster-tls/ca.crt"
    certificate = "/etc/flotilla/cluster-tls/tls.crt"
    key = "/etc/flotilla/cluster-tls/tls.key"
    [[listeners]]
    bind = "0.0.0.0:1883"
    insecure = true
    name = "mqtt"
    protocol = "tcp"
    [[listeners]]
    bind = "0.0.0.0:8083"
    insecure = true
    name = "ws"
    protocol = "ws"
---
# Source: flotilla/templates/services.yaml
# DNS names for connections between nodes. Also published for pods that are not ready, since a node
# needs the others to become ready.
apiVersion: v1
kind: Service
metadata:
  name: flotilla-headless
  namespace: mqtt
  labels:
    app.kubernetes.io/name: flotilla
    app.kubernetes.io/instance: flotilla
    app.kubernetes.io/version: "0.3.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: flotilla-0.3.0
    app.kubernetes.io/component: peers
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: flotilla
    app.kubernetes.io/instance: flotilla
  ports:
    - name: peers
      port: 7883
      targetPort: peers
---
# Source: flotilla/templates/services.yaml
# Health checks, metrics, API and dashboard.
apiVersion: v1
kind: Service
metadata:
  name: flotilla-admin
  namespace: mqtt
  labels:
    app.kubernetes.io/name: flotilla
    app.kubernetes.io/instance: flotilla
    app.kubernetes.io/version: "0.3.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: flotilla-0.3.0
    app.kubernetes.io/component: admin
spec:
  type: ClusterIP
  selector:
    app.kubernetes.io/name: flotilla
    app.kubernetes.io/instance: flotilla
  ports:
    - name: admin
      port: 9100
      targetPort: admin
---
# Source: flotilla/templates/services.yaml
apiVersion: v1
kind: Service
metadata:
  name: flotilla-mqtt
  namespace: mqtt
  labels:
    app.kubernetes.io/name: flotilla
    app.kubernetes.io/instance: flotilla
    app.kubernetes.io/version: "0.3.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: flotilla-0.3.0
    app.kubernetes.io/component: mqtt
spec:
  type: ClusterIP
  selector:
    app.kubernetes.io/name: flotilla
    app.kubernetes.io/instance: flotilla
  ports:
    - name: mqtt
      port: 1883
      targetPort: mqtt
---
# Source: flotilla/templates/services.yaml
apiVersion: v1
kind: Service
metadata:
  name: flotilla-ws
  namespace: mqtt
  labels:
    app.kubernetes.io/name: flotilla
    app.kubernetes.io/instance: flotilla
    app.kubernetes.io/version: "0.3.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: flotilla-0.3.0
    app.kubernetes.io/component: ws
spec:
  type: ClusterIP
  selector:
    app.kubernetes.io/name: flotilla
    app.kubernetes.io/instance: flotilla
  ports:
    - name: ws
      port: 8083
      targetPort: ws
---
# Source: flotilla/templates/statefulset.yaml
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: flotilla
  namespace: mqtt
  labels:
    app.kubernetes.io/name: flotilla
    app.kubernetes.io/instance: flotilla
    app.kubernetes.io/version: "0.3.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: flotilla-0.3.0
  annotations:
    checksum/pods: 1fcb9873bca17da4f1974c0a4b8a79e636cd2691e716c292bbc0d7badd93b832
spec:
  serviceName: flotilla-headless
  replicas: 1
  # Nodes only become ready when a majority is running, so they have to start in parallel.
  podManagementPolicy: Parallel
  minReadySeconds: 10
  updateStrategy:
    type: RollingUpdate
    rollingUpdate:
      partition: 0
  selector:
    matchLabels:
      app.kubernetes.io/name: flotilla
      app.kubernetes.io/instance: flotilla
  template:
    metadata:
      labels:
        app.kubernetes.io/name: flotilla
        app.kubernetes.io/instance: flotilla
      annotations:
        kubectl.kubernetes.io/default-container: flotilla
        checksum/config: b49cd22d3fffdf87c239878d2a0fa9bdd35f21f7a7714a43a4688d0cfe846e95
    spec:
      serviceAccountName: flotilla
      automountServiceAccountToken: false
      # Kubernetes would set variables for other services, which could be mistaken for settings.
      enableServiceLinks: false
      terminationGracePeriodSeconds: 50
      securityContext:
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: flotilla
          image: flotilla:0.3.0
          imagePullPolicy: IfNotPresent
          args: [start, --config, /etc/flotilla/config/flotilla.toml]
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: FLOTILLA__NODE__NAME
              value: $(POD_NAME)
            # The DNS name stays the same when the pod gets another address. Nodes resolve it for
            # each connection.
            - name: FLOTILLA__CLUSTER__ADVERTISE
              value: $(POD_NAME).flotilla-headless.mqtt.svc.cluster.local:7883
            # For `flotilla ctl` in the pod: kubectl exec POD -- flotilla ctl cluster status
            - name: FLOTILLA_ADMIN
              value: "127.0.0.1:9100"
          ports:
            - name: mqtt
              containerPort: 1883
            - name: ws
              containerPort: 8083
            - name: peers
              containerPort: 7883
            - name: admin
              containerPort: 9100
          # Succeeds once the node has been ready: its data is loaded, and the cluster has a
          # majority.
          startupProbe:
            httpGet:
              path: /startupz
              port: admin
            periodSeconds: 5
            failureThreshold: 720
            timeoutSeconds: 2
          # Succeeds while the node can serve clients: it is a member, holds its lease, and is not
          # stopping.
          readinessProbe:
            httpGet:
              path: /readyz
              port: admin
            periodSeconds: 3
            failureThreshold: 2
            timeoutSeconds: 2
          # Succeeds while the process responds, independently of the cluster.
          livenessProbe:
            httpGet:
              path: /livez
              port: admin
            periodSeconds: 10
            failureThreshold: 6
            timeoutSeconds: 5
          resources:
            limits:
              memory: 2Gi
            requests:
              cpu: 250m
              memory: 512Mi
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
          volumeMounts:
            - name: data
              mountPath: /var/lib/flotilla
            # Mounted as folders, since Kubernetes does not update files mounted with subPath.
            - name: config
              mountPath: /etc/flotilla/config
              readOnly: true
            - name: cluster-tls
              mountPath: /etc/flotilla/cluster-tls
              readOnly: true
      volumes:
        - name: config
          configMap:
            name: flotilla
        - name: cluster-tls
          secret:
            secretName: flotilla-cluster-tls
            defaultMode: 0440
        - name: data
          emptyDir: {}
---
# Source: flotilla/templates/tests/cluster.yaml
# A single container that is kept until the next test: older versions of `helm test --logs` only
# show one container, and read its log after the test.
apiVersion: v1
kind: Pod
metadata:
  name: flotilla-test
  namespace: mqtt
  labels:
    app.kubernetes.io/name: flotilla-test
    app.kubernetes.io/instance: flotilla
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation
spec:
  restartPolicy: Never
  automountServiceAccountToken: false
  enableServiceLinks: false
  securityContext:
    fsGroup: 65532
    fsGroupChangePolicy: OnRootMismatch
    runAsGroup: 65532
    runAsNonRoot: true
    runAsUser: 65532
    seccompProfile:
      type: RuntimeDefault
  containers:
    - name: smoke-test
      image: flotilla:0.3.0
      imagePullPolicy: IfNotPresent
      args:
        - smoke-test
        - --admin=flotilla-admin:9100
        - --mqtt=flotilla-mqtt:1883
        - "--topic=flotilla-smoke-test"
      resources:
        requests:
          cpu: 50m
          memory: 64Mi
        limits:
          memory: 256Mi
      securityContext:
        allowPrivilegeEscalation: false
        capabilities:
          drop:
          - ALL
        readOnlyRootFilesystem: true
