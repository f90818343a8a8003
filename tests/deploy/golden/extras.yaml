---
# Source: flotilla/templates/networkpolicy.yaml
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: flotilla-broker
  namespace: mqtt
  labels:
    app.kubernetes.io/name: broker
    app.kubernetes.io/instance: flotilla
    app.kubernetes.io/version: "0.3.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: flotilla-0.3.0
    team: messaging
  annotations:
    owner: messaging
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: broker
      app.kubernetes.io/instance: flotilla
  policyTypes: [Ingress, Egress]
  ingress:
    # Only other nodes.
    - from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: broker
              app.kubernetes.io/instance: flotilla
      ports:
        - port: 7883
          protocol: TCP
    - from:
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: monitoring
      ports:
        - port: 9100
          protocol: TCP
    # mqtt
    - ports:
        - port: 1883
          protocol: TCP
      from:
        - podSelector: {}
    # ws
    - ports:
        - port: 8083
          protocol: TCP
      from:
        - podSelector: {}
    - ports:
      - port: 9999
        protocol: TCP
  egress:
    - to:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: broker
              app.kubernetes.io/instance: flotilla
      ports:
        - port: 7883
          protocol: TCP
    # DNS, wherever it runs in the Kubernetes cluster.
    - ports:
        - port: 53
          protocol: UDP
        - port: 53
          protocol: TCP
        - port: 5353
          protocol: UDP
        - port: 5353
          protocol: TCP
    - ports:
      - port: 443
        protocol: TCP
---
# Source: flotilla/templates/pdb.yaml
# A shard with 3 replicas tolerates the loss of 1.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: flotilla-broker
  namespace: mqtt
  labels:
    app.kubernetes.io/name: broker
    app.kubernetes.io/instance: flotilla
    app.kubernetes.io/version: "0.3.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: flotilla-0.3.0
    team: messaging
  annotations:
    owner: messaging
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      app.kubernetes.io/name: broker
      app.kubernetes.io/instance: flotilla
---
# Source: flotilla/templates/serviceaccount.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: flotilla-broker
  namespace: mqtt
  labels:
    app.kubernetes.io/name: broker
    app.kubernetes.io/instance: flotilla
    app.kubernetes.io/version: "0.3.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: flotilla-0.3.0
    team: messaging
  annotations:
    owner: messaging
automountServiceAccountToken: false
---
# Source: flotilla/templates/cluster-tls.yaml
apiVersion: v1
kind: Secret
metadata:
  name: flotilla-broker-cluster-tls
  namespace: mqtt
  labels:
    app.kubernetes.io/name: broker
    app.kubernetes.io/instance: flotilla
    app.kubernetes.io/version: "0.3.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: flotilla-0.3.0
    team: messaging
  annotations:
    helm.sh/resource-policy: keep
    owner: messaging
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
  name: flotilla-broker
  namespace: mqtt
  labels:
    app.kubernetes.io/name: broker
    app.kubernetes.io/instance: flotilla
    app.kubernetes.io/version: "0.3.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: flotilla-0.3.0
    team: messaging
  annotations:
    owner: messaging
data:
  flotilla.toml: |
    # Generated from the values of the chart. All keys: docs/configuration.md.
    [admin]
    bind = "0.0.0.0:9100"
    [auth]
    http = { requests_max = 50, timeout = "2s", url = "http://127.0.0.1:9000/who" }
    order = ["http"]
    [cluster]
    expect = 4
    listen = "0.0.0.0:7883"
    meta_voters_max = 3
    seeds = ["dns:flotilla-broker-headless.mqtt.svc.cluster.local:7883"]
    server_reference = "mqtt.example.org \"west\""
    [durability]
    ack = "quorum"
    [limits]
    connect_timeout = "1m30s"
    connections_max = 1000000
    packet_size_max = "2MiB"
    [log]
    format = "text"
    level = "info,broker=debug"
    [mqtt]
    retain_available = false
    shared_strategy = "hash-topic"
    [node]
    data_dir = "/var/lib/flotilla"
    stop_timeout = "30s"
    worker_threads = 4
    [queues]
    disk_bytes_max = "6GiB"
    node_bytes_max = "1GiB"
    when_full = "drop-new"
    [storage]
    shards = 32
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
    [[streams]]
    bytes_max = "2GiB"
    filters = ["sensors/#", "meters/+/reading"]
    keep_for = "7d"
    key = "topic"
    name = "telemetry"
    partitions = 8
    [[streams]]
    deliveries_max = 5
    name = "$share/workers/jobs/#"
    [[streams]]
    name = "$queue/mail"
---
# Source: flotilla/templates/extra-objects.yaml
apiVersion: v1
data:
  key: value
kind: ConfigMap
metadata:
  name: 'flotilla-more'
---
# Source: flotilla/templates/services.yaml
# DNS names for connections between nodes. Also published for pods that are not ready, since a node
# needs the others to become ready.
apiVersion: v1
kind: Service
metadata:
  name: flotilla-broker-headless
  namespace: mqtt
  labels:
    app.kubernetes.io/name: broker
    app.kubernetes.io/instance: flotilla
    app.kubernetes.io/version: "0.3.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: flotilla-0.3.0
    team: messaging
    app.kubernetes.io/component: peers
  annotations:
    owner: messaging
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: broker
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
  name: flotilla-broker-admin
  namespace: mqtt
  labels:
    app.kubernetes.io/name: broker
    app.kubernetes.io/instance: flotilla
    app.kubernetes.io/version: "0.3.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: flotilla-0.3.0
    team: messaging
    app.kubernetes.io/component: admin
  annotations:
    owner: messaging
spec:
  type: ClusterIP
  selector:
    app.kubernetes.io/name: broker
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
  name: flotilla-broker-mqtt
  namespace: mqtt
  labels:
    app.kubernetes.io/name: broker
    app.kubernetes.io/instance: flotilla
    app.kubernetes.io/version: "0.3.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: flotilla-0.3.0
    team: messaging
    app.kubernetes.io/component: mqtt
  annotations:
    owner: messaging
spec:
  type: ClusterIP
  selector:
    app.kubernetes.io/name: broker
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
  name: flotilla-broker-ws
  namespace: mqtt
  labels:
    app.kubernetes.io/name: broker
    app.kubernetes.io/instance: flotilla
    app.kubernetes.io/version: "0.3.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: flotilla-0.3.0
    team: messaging
    app.kubernetes.io/component: ws
  annotations:
    owner: messaging
spec:
  type: ClusterIP
  selector:
    app.kubernetes.io/name: broker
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
  name: flotilla-broker
  namespace: mqtt
  labels:
    app.kubernetes.io/name: broker
    app.kubernetes.io/instance: flotilla
    app.kubernetes.io/version: "0.3.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: flotilla-0.3.0
    team: messaging
  annotations:
    checksum/pods: 5475b88252508986462e9b9d3c72722e84176563225dd847a19c0ce13813119f
    owner: messaging
spec:
  serviceName: flotilla-broker-headless
  replicas: 4
  # Nodes only become ready when a majority is running, so they have to start in parallel.
  podManagementPolicy: Parallel
  minReadySeconds: 30
  updateStrategy:
    type: RollingUpdate
    rollingUpdate:
      partition: 2
  selector:
    matchLabels:
      app.kubernetes.io/name: broker
      app.kubernetes.io/instance: flotilla
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain
  template:
    metadata:
      labels:
        app.kubernetes.io/name: broker
        app.kubernetes.io/instance: flotilla
        team: messaging
        tier: backend
      annotations:
        kubectl.kubernetes.io/default-container: flotilla
        owner: messaging
        reloader.stakater.com/auto: "true"
    spec:
      serviceAccountName: flotilla-broker
      automountServiceAccountToken: false
      # Kubernetes would set variables for other services, which could be mistaken for settings.
      enableServiceLinks: false
      terminationGracePeriodSeconds: 120
      securityContext:
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      priorityClassName: high
      schedulerName: other
      runtimeClassName: gvisor
      dnsConfig:
        options:
        - name: ndots
          value: "2"
      nodeSelector:
        disk: nvme
      affinity:
        nodeAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - preference:
              matchExpressions:
              - key: spot
                operator: DoesNotExist
            weight: 1
      tolerations:
        - effect: NoSchedule
          key: dedicated
          operator: Equal
          value: mqtt
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: broker
              app.kubernetes.io/instance: flotilla
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: broker
              app.kubernetes.io/instance: flotilla
      initContainers:
        - image: before:1
          name: before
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
              value: $(POD_NAME).flotilla-broker-headless.mqtt.svc.cluster.local:7883
            - name: FLOTILLA__CLUSTER__ZONE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['topology.kubernetes.io/zone']
            # For `flotilla ctl` in the pod: kubectl exec POD -- flotilla ctl cluster status
            - name: FLOTILLA_ADMIN
              value: "127.0.0.1:9100"
            - name: RUST_BACKTRACE
              value: "1"
          envFrom:
            - secretRef:
                name: more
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
          # Gives load balancers time to notice that the pod was removed from its services. SIGTERM
          # follows.
          lifecycle:
            preStop:
              sleep:
                seconds: 8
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
            - mountPath: /more
              name: more
        - image: beside:1
          name: beside
      volumes:
        - name: config
          configMap:
            name: flotilla-broker
        - name: cluster-tls
          secret:
            secretName: flotilla-broker-cluster-tls
            defaultMode: 0440
        - emptyDir: {}
          name: more
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
        labels:
          app.kubernetes.io/name: broker
          app.kubernetes.io/instance: flotilla
      spec:
        accessModes:
          - ReadWriteOnce
        resources:
          requests:
            storage: 10Gi
---
# Source: flotilla/templates/tests/cluster.yaml
# A single container that is kept until the next test: older versions of `helm test --logs` only
# show one container, and read its log after the test.
apiVersion: v1
kind: Pod
metadata:
  name: flotilla-broker-test
  namespace: mqtt
  labels:
    app.kubernetes.io/name: broker-test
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
        - --admin=flotilla-broker-admin:9100
        - --mqtt=flotilla-broker-mqtt:1883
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
