---
# Source: flotilla/templates/networkpolicy.yaml
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: flotilla
  namespace: mqtt
  labels:
    app.kubernetes.io/name: flotilla
    app.kubernetes.io/instance: flotilla
    app.kubernetes.io/version: "0.3.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: flotilla-0.3.0
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: flotilla
      app.kubernetes.io/instance: flotilla
  policyTypes: [Ingress, Egress]
  ingress:
    # Only other nodes.
    - from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: flotilla
              app.kubernetes.io/instance: flotilla
      ports:
        - port: 7883
          protocol: TCP
    - from:
        - namespaceSelector: {}
      ports:
        - port: 9100
          protocol: TCP
    # inside
    - ports:
        - port: 8884
          protocol: TCP
      from:
        - namespaceSelector:
            matchLabels:
              team: apps
    # mqtts
    - ports:
        - port: 8883
          protocol: TCP
  egress:
    - to:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: flotilla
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
---
# Source: flotilla/templates/pdb.yaml
# A shard with 5 replicas tolerates the loss of 2.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: flotilla
  namespace: mqtt
  labels:
    app.kubernetes.io/name: flotilla
    app.kubernetes.io/instance: flotilla
    app.kubernetes.io/version: "0.3.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: flotilla-0.3.0
spec:
  maxUnavailable: 2
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      app.kubernetes.io/name: flotilla
      app.kubernetes.io/instance: flotilla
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
    down_after = "8s"
    expect = 5
    lease_timeout = "4s"
    listen = "0.0.0.0:7883"
    replication_factor = 5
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
    allow_anonymous = true
    bind = "0.0.0.0:8884"
    cert = "/etc/flotilla/tls/inside/tls.crt"
    key = "/etc/flotilla/tls/inside/tls.key"
    name = "inside"
    protocol = "tls"
    [[listeners]]
    bind = "0.0.0.0:8883"
    cert = "/etc/flotilla/tls/mqtts/tls.crt"
    client_ca = "/etc/flotilla/client-ca/mqtts/devices.pem"
    key = "/etc/flotilla/tls/mqtts/tls.key"
    name = "mqtts"
    protocol = "tls"
    proxy_protocol = "required"
    proxy_trusted = ["10.0.0.0/16", "fd00::/8"]
    tcp_keepalive = "1m"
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
  name: flotilla-inside
  namespace: mqtt
  labels:
    app.kubernetes.io/name: flotilla
    app.kubernetes.io/instance: flotilla
    app.kubernetes.io/version: "0.3.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: flotilla-0.3.0
    app.kubernetes.io/component: inside
spec:
  type: ClusterIP
  selector:
    app.kubernetes.io/name: flotilla
    app.kubernetes.io/instance: flotilla
  ports:
    - name: inside
      port: 8884
      targetPort: inside
---
# Source: flotilla/templates/services.yaml
apiVersion: v1
kind: Service
metadata:
  name: flotilla-mqtts
  namespace: mqtt
  labels:
    app.kubernetes.io/name: flotilla
    app.kubernetes.io/instance: flotilla
    app.kubernetes.io/version: "0.3.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: flotilla-0.3.0
    app.kubernetes.io/component: mqtts
    exposed: "yes"
  annotations:
    service.beta.kubernetes.io/aws-load-balancer-proxy-protocol: '*'
spec:
  type: LoadBalancer
  loadBalancerClass: service.k8s.aws/nlb
  loadBalancerSourceRanges:
    - 203.0.113.0/24
  allocateLoadBalancerNodePorts: false
  externalTrafficPolicy: Local
  ipFamilyPolicy: PreferDualStack
  selector:
    app.kubernetes.io/name: flotilla
    app.kubernetes.io/instance: flotilla
  ports:
    - name: mqtts
      port: 443
      targetPort: mqtts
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
    checksum/pods: aaeec6778e3a38c7f3eb98324fac4a39ac7341d9baf5791a699c53568d3c6b42
spec:
  serviceName: flotilla-headless
  replicas: 5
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
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain
  template:
    metadata:
      labels:
        app.kubernetes.io/name: flotilla
        app.kubernetes.io/instance: flotilla
      annotations:
        kubectl.kubernetes.io/default-container: flotilla
        checksum/config: 959ab0b685821f96b636acfb904f5d23aa67860ed1cbfdd0b482c8537058d70f
    spec:
      serviceAccountName: flotilla
      automountServiceAccountToken: false
      # Kubernetes would set variables for other services, which could be mistaken for settings.
      enableServiceLinks: false
      terminationGracePeriodSeconds: 58
      securityContext:
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: flotilla
              app.kubernetes.io/instance: flotilla
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: flotilla
              app.kubernetes.io/instance: flotilla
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
            - name: FLOTILLA__CLUSTER__ZONE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['topology.kubernetes.io/zone']
            # For `flotilla ctl` in the pod: kubectl exec POD -- flotilla ctl cluster status
            - name: FLOTILLA_ADMIN
              value: "127.0.0.1:9100"
          ports:
            - name: inside
              containerPort: 8884
            - name: mqtts
              containerPort: 8883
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
            - name: tls-inside
              mountPath: /etc/flotilla/tls/inside
              readOnly: true
            - name: tls-mqtts
              mountPath: /etc/flotilla/tls/mqtts
              readOnly: true
            - name: client-ca-mqtts
              mountPath: /etc/flotilla/client-ca/mqtts
              readOnly: true
      volumes:
        - name: config
          configMap:
            name: flotilla
        - name: cluster-tls
          secret:
            secretName: flotilla-cluster-tls
            defaultMode: 0440
        - name: tls-inside
          secret:
            secretName: inside-tls
            defaultMode: 0440
        - name: tls-mqtts
          secret:
            secretName: flotilla-mqtts-tls
            defaultMode: 0440
        - name: client-ca-mqtts
          secret:
            secretName: devices-ca
            defaultMode: 0440
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
        labels:
          app.kubernetes.io/name: flotilla
          app.kubernetes.io/instance: flotilla
        annotations:
          team: messaging
      spec:
        accessModes:
          - ReadWriteOnce
        storageClassName: fast
        resources:
          requests:
            storage: 100Gi
---
# Source: flotilla/templates/cluster-tls.yaml
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: flotilla-cluster-ca
  namespace: mqtt
  labels:
    app.kubernetes.io/name: flotilla
    app.kubernetes.io/instance: flotilla
    app.kubernetes.io/version: "0.3.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: flotilla-0.3.0
spec:
  isCA: true
  commonName: flotilla nodes
  secretName: flotilla-cluster-ca
  duration: 87600h
  privateKey:
    algorithm: ECDSA
    size: 256
    # The default is Always since cert-manager 1.18. With a new key, nodes with old and new
    # certificates would refuse each other.
    rotationPolicy: Never
  issuerRef:
    name: flotilla-cluster-root
    kind: Issuer
---
# Source: flotilla/templates/cluster-tls.yaml
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: flotilla-cluster-tls
  namespace: mqtt
  labels:
    app.kubernetes.io/name: flotilla
    app.kubernetes.io/instance: flotilla
    app.kubernetes.io/version: "0.3.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: flotilla-0.3.0
spec:
  secretName: flotilla-cluster-tls
  dnsNames:
    - flotilla-headless.mqtt.svc.cluster.local
    - '*.flotilla-headless.mqtt.svc.cluster.local'
  usages: [server auth, client auth, digital signature]
  duration: 2160h
  renewBefore: 720h
  privateKey:
    algorithm: ECDSA
    size: 256
    rotationPolicy: Always
  issuerRef:
    kind: Issuer
    name: flotilla-cluster
---
# Source: flotilla/templates/listener-certificates.yaml
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: flotilla-mqtts-tls
  namespace: mqtt
  labels:
    app.kubernetes.io/name: flotilla
    app.kubernetes.io/instance: flotilla
    app.kubernetes.io/version: "0.3.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: flotilla-0.3.0
spec:
  secretName: flotilla-mqtts-tls
  dnsNames:
    - flotilla-mqtts.mqtt.svc
    - flotilla-mqtts.mqtt.svc.cluster.local
    - mqtt.example.org
  usages: [server auth, digital signature, key encipherment]
  duration: 2160h
  renewBefore: 720h
  privateKey:
    algorithm: ECDSA
    size: 256
    rotationPolicy: Always
  issuerRef:
    kind: ClusterIssuer
    name: letsencrypt
---
# Source: flotilla/templates/cluster-tls.yaml
# CA for the nodes of this cluster only.
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: flotilla-cluster-root
  namespace: mqtt
  labels:
    app.kubernetes.io/name: flotilla
    app.kubernetes.io/instance: flotilla
    app.kubernetes.io/version: "0.3.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: flotilla-0.3.0
spec:
  selfSigned: {}
---
# Source: flotilla/templates/cluster-tls.yaml
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: flotilla-cluster
  namespace: mqtt
  labels:
    app.kubernetes.io/name: flotilla
    app.kubernetes.io/instance: flotilla
    app.kubernetes.io/version: "0.3.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: flotilla-0.3.0
spec:
  ca:
    secretName: flotilla-cluster-ca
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
