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
    app.kubernetes.io/version: "0.8.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: flotilla-0.8.0
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: flotilla
      app.kubernetes.io/instance: flotilla
  policyTypes: [Ingress, Egress]
  ingress:
    # Only other nodes, and the hook of the next upgrade.
    - from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: flotilla
              app.kubernetes.io/instance: flotilla
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: flotilla-upgrade
              app.kubernetes.io/instance: flotilla
      ports:
        - port: 7883
          protocol: TCP
    - from:
        - namespaceSelector: {}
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
# A shard with 3 replicas tolerates the loss of 1.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: flotilla
  namespace: mqtt
  labels:
    app.kubernetes.io/name: flotilla
    app.kubernetes.io/instance: flotilla
    app.kubernetes.io/version: "0.8.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: flotilla-0.8.0
spec:
  maxUnavailable: 1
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
    app.kubernetes.io/version: "0.8.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: flotilla-0.8.0
automountServiceAccountToken: false
---
# Source: flotilla/templates/configmap.yaml
apiVersion: v1
kind: ConfigMap
metadata:
  name: flotilla-config-363fd81c
  namespace: mqtt
  labels:
    app.kubernetes.io/name: flotilla
    app.kubernetes.io/instance: flotilla
    app.kubernetes.io/version: "0.8.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: flotilla-0.8.0
  annotations:
    argocd.argoproj.io/compare-options: IgnoreExtraneous
    argocd.argoproj.io/sync-options: Prune=false
data:
  flotilla.toml: |
    # Generated from the values of the chart. All keys: docs/reference/configuration.md.
    [admin]
    bind = "0.0.0.0:9100"
    [cluster]
    expect = 3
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
    allow_anonymous = false
    bind = "0.0.0.0:1883"
    insecure = true
    name = "mqtt"
    protocol = "tcp"
    [[listeners]]
    allow_anonymous = false
    bind = "0.0.0.0:8083"
    insecure = true
    name = "ws"
    protocol = "ws"
---
# Source: flotilla/templates/configmap.yaml
# The next upgrade compares its values with these, since a stopped cluster cannot report them.
apiVersion: v1
kind: ConfigMap
metadata:
  name: flotilla-size
  namespace: mqtt
  labels:
    app.kubernetes.io/name: flotilla
    app.kubernetes.io/instance: flotilla
    app.kubernetes.io/version: "0.8.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: flotilla-0.8.0
data:
  replicaCount: "3"
  openListeners: ""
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
    app.kubernetes.io/version: "0.8.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: flotilla-0.8.0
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
      appProtocol: tcp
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
    app.kubernetes.io/version: "0.8.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: flotilla-0.8.0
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
      appProtocol: http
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
    app.kubernetes.io/version: "0.8.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: flotilla-0.8.0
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
      appProtocol: tcp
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
    app.kubernetes.io/version: "0.8.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: flotilla-0.8.0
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
      appProtocol: kubernetes.io/ws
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
    app.kubernetes.io/version: "0.8.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: flotilla-0.8.0
  annotations:
    checksum/pods: ba269b631486af436553a1ad2e12c18bdd14ea49a6bb813f940a4e298941e483
spec:
  serviceName: flotilla-headless
  replicas: 3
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
        checksum/config: 2acee5fa1d1e52ea13898155254810a71bc6f6d875f778ba9f3e62837822afb1
    spec:
      serviceAccountName: flotilla
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 58
      # Kubernetes would set variables for other services, which could be mistaken for settings.
      enableServiceLinks: false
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
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: flotilla
              app.kubernetes.io/instance: flotilla
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: flotilla
              app.kubernetes.io/instance: flotilla
      containers:
        - name: flotilla
          image: flotilla:0.8.0
          imagePullPolicy: IfNotPresent
          args: [start, --config, /etc/flotilla/config/flotilla.toml]
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            # Sets cluster.machine. Versions without that key ignore this variable.
            - name: FLOTILLA_MACHINE
              valueFrom:
                fieldRef:
                  fieldPath: spec.nodeName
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
          # stopping. The job of a restore has to reach a cluster that waits for it.
          readinessProbe:
            httpGet:
              path: /readyz?exclude=open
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
      volumes:
        - name: config
          configMap:
            name: flotilla-config-363fd81c
        - name: cluster-tls
          secret:
            secretName: flotilla-cluster-tls
            defaultMode: 0440
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
        labels:
          app.kubernetes.io/name: flotilla
          app.kubernetes.io/instance: flotilla
      spec:
        accessModes:
          - ReadWriteOnce
        resources:
          requests:
            storage: 10Gi
---
# Source: flotilla/templates/secret-hook.yaml
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: flotilla-secret
  namespace: mqtt
  labels:
    app.kubernetes.io/name: flotilla
    app.kubernetes.io/instance: flotilla
    app.kubernetes.io/version: "0.8.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: flotilla-0.8.0
    app.kubernetes.io/component: hook
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
    helm.sh/hook-weight: "1"
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: flotilla-secret
      app.kubernetes.io/instance: flotilla
  policyTypes: [Ingress, Egress]
  # No selector matches the API server, and its address and port vary.
  egress: [{}]
---
# Source: flotilla/templates/upgrade-hook.yaml
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: flotilla-upgrade
  namespace: mqtt
  labels:
    app.kubernetes.io/name: flotilla
    app.kubernetes.io/instance: flotilla
    app.kubernetes.io/version: "0.8.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: flotilla-0.8.0
    app.kubernetes.io/component: hook
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
    helm.sh/hook-weight: "-1"
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: flotilla-upgrade
      app.kubernetes.io/instance: flotilla
  policyTypes: [Ingress, Egress]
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
# Source: flotilla/templates/secret-hook.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: flotilla-secret
  namespace: mqtt
  labels:
    app.kubernetes.io/name: flotilla
    app.kubernetes.io/instance: flotilla
    app.kubernetes.io/version: "0.8.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: flotilla-0.8.0
    app.kubernetes.io/component: hook
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
    helm.sh/hook-weight: "1"
automountServiceAccountToken: false
---
# Source: flotilla/templates/upgrade-hook.yaml
# The configuration that the hook checks. No node reads this copy.
apiVersion: v1
kind: ConfigMap
metadata:
  name: flotilla-upgrade
  namespace: mqtt
  labels:
    app.kubernetes.io/name: flotilla
    app.kubernetes.io/instance: flotilla
    app.kubernetes.io/version: "0.8.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: flotilla-0.8.0
    app.kubernetes.io/component: hook
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
    helm.sh/hook-weight: "-1"
data:
  flotilla.toml: |
    # Generated from the values of the chart. All keys: docs/reference/configuration.md.
    [admin]
    bind = "0.0.0.0:9100"
    [cluster]
    expect = 3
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
    allow_anonymous = false
    bind = "0.0.0.0:1883"
    insecure = true
    name = "mqtt"
    protocol = "tcp"
    [[listeners]]
    allow_anonymous = false
    bind = "0.0.0.0:8083"
    insecure = true
    name = "ws"
    protocol = "ws"
---
# Source: flotilla/templates/secret-hook.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: flotilla-secret
  namespace: mqtt
  labels:
    app.kubernetes.io/name: flotilla
    app.kubernetes.io/instance: flotilla
    app.kubernetes.io/version: "0.8.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: flotilla-0.8.0
    app.kubernetes.io/component: hook
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
    helm.sh/hook-weight: "1"
rules:
  # Kubernetes cannot restrict `create` to a name.
  - {apiGroups: [""], resources: [secrets], verbs: [create]}
  - {apiGroups: [""], resources: [secrets], verbs: [patch], resourceNames: [flotilla-cluster-tls]}
---
# Source: flotilla/templates/secret-hook.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: flotilla-secret
  namespace: mqtt
  labels:
    app.kubernetes.io/name: flotilla
    app.kubernetes.io/instance: flotilla
    app.kubernetes.io/version: "0.8.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: flotilla-0.8.0
    app.kubernetes.io/component: hook
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
    helm.sh/hook-weight: "2"
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: flotilla-secret}
subjects:
  - {kind: ServiceAccount, name: flotilla-secret, namespace: "mqtt"}
---
# Source: flotilla/templates/tests/cluster.yaml
# A single container that is kept until the next test: older versions of `helm test --logs` only
# show one container, and read its log after the test.
apiVersion: v1
kind: Pod
metadata:
  annotations:
    config.alpha.linkerd.io/proxy-enable-native-sidecar: "true"
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation
    sidecar.istio.io/nativeSidecar: "true"
  labels:
    app.kubernetes.io/instance: flotilla
    app.kubernetes.io/name: flotilla-test
  name: flotilla-test-20bfb8d6
  namespace: mqtt
spec:
  automountServiceAccountToken: false
  containers:
  - args:
    - smoke-test
    - --admin=flotilla-admin:9100
    - --mqtt=flotilla-mqtt:1883
    - --topic=flotilla-smoke-test
    image: flotilla:0.8.0
    imagePullPolicy: IfNotPresent
    name: smoke-test
    resources:
      limits:
        memory: 256Mi
      requests:
        cpu: 50m
        memory: 64Mi
    securityContext:
      allowPrivilegeEscalation: false
      capabilities:
        drop:
        - ALL
      readOnlyRootFilesystem: true
  enableServiceLinks: false
  restartPolicy: Never
  securityContext:
    fsGroup: 65532
    fsGroupChangePolicy: OnRootMismatch
    runAsGroup: 65532
    runAsNonRoot: true
    runAsUser: 65532
    seccompProfile:
      type: RuntimeDefault
  serviceAccountName: flotilla
---
# Source: flotilla/templates/secret-hook.yaml
# Creates the certificates between nodes, unless they exist.
apiVersion: batch/v1
kind: Job
metadata:
  name: flotilla-secret-5371980b
  namespace: mqtt
  labels:
    app.kubernetes.io/name: flotilla
    app.kubernetes.io/instance: flotilla
    app.kubernetes.io/version: "0.8.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: flotilla-0.8.0
    app.kubernetes.io/component: hook
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
    helm.sh/hook-weight: "3"
spec:
  backoffLimit: 2
  activeDeadlineSeconds: 3600
  ttlSecondsAfterFinished: 600
  template:
    metadata:
      labels:
        app.kubernetes.io/name: flotilla-secret
        app.kubernetes.io/instance: flotilla
      annotations:
        config.alpha.linkerd.io/proxy-enable-native-sidecar: "true"
        sidecar.istio.io/nativeSidecar: "true"
    spec:
      restartPolicy: Never
      serviceAccountName: flotilla-secret
      automountServiceAccountToken: true
      # Kubernetes would set variables for other services, which could be mistaken for settings.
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
        - name: secret
          image: flotilla:0.8.0
          imagePullPolicy: IfNotPresent
          args:
          - create-secret
          - --name=flotilla-cluster-tls
          - --domain=flotilla-headless.mqtt.svc.cluster.local
          - --days=3650
          - --label=flotilla/created-by=hook
          - --annotation=argocd.argoproj.io/compare-options=IgnoreExtraneous
          - --annotation=argocd.argoproj.io/sync-options=Prune=false,Delete=false
          - --annotation=helm.sh/resource-policy=keep
          - --annotation=kustomize.toolkit.fluxcd.io/prune=disabled
          resources:
            limits:
              memory: 256Mi
            requests:
              cpu: 50m
              memory: 64Mi
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
---
# Source: flotilla/templates/upgrade-hook.yaml
# Checks the new image and configuration, and moves the data off the pods that the upgrade removes.
apiVersion: batch/v1
kind: Job
metadata:
  name: flotilla-upgrade-683d8d5d
  namespace: mqtt
  labels:
    app.kubernetes.io/name: flotilla
    app.kubernetes.io/instance: flotilla
    app.kubernetes.io/version: "0.8.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: flotilla-0.8.0
    app.kubernetes.io/component: hook
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
    helm.sh/hook-weight: "0"
spec:
  backoffLimit: 2
  activeDeadlineSeconds: 3600
  ttlSecondsAfterFinished: 86400
  template:
    metadata:
      labels:
        app.kubernetes.io/name: flotilla-upgrade
        app.kubernetes.io/instance: flotilla
      annotations:
        config.alpha.linkerd.io/proxy-enable-native-sidecar: "true"
        sidecar.istio.io/nativeSidecar: "true"
    spec:
      restartPolicy: Never
      terminationGracePeriodSeconds: 1
      automountServiceAccountToken: false
      # Kubernetes would set variables for other services, which could be mistaken for settings.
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
        - name: flotilla
          image: flotilla:0.8.0
          imagePullPolicy: IfNotPresent
          args:
          - prepare-upgrade
          - --config=/etc/flotilla/config/flotilla.toml
          - --stateful-set=flotilla
          - --service=flotilla-headless.mqtt.svc.cluster.local
          - --pods=3
          - --pending=/var/lib/flotilla
          - --pending=/etc/flotilla/cluster-tls
          env:
          - name: POD_NAME
            value: flotilla-0
          - name: FLOTILLA__CLUSTER__ADVERTISE
            value: $(POD_NAME).flotilla-headless.mqtt.svc.cluster.local:7883
          - name: PREVIOUS_REPLICA_COUNT
            valueFrom:
              configMapKeyRef:
                key: replicaCount
                name: flotilla-size
                optional: true
          - name: PREVIOUS_OPEN_LISTENERS
            valueFrom:
              configMapKeyRef:
                key: openListeners
                name: flotilla-size
                optional: true
          - name: LISTENERS_CLOSED_BY_DEFAULT
            value: mqtt,ws
          resources:
            limits:
              memory: 256Mi
            requests:
              cpu: 50m
              memory: 64Mi
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
          volumeMounts:
            - name: config
              mountPath: /etc/flotilla/config
            - name: cluster-tls
              mountPath: /etc/flotilla/cluster-tls
      volumes:
        - name: config
          configMap:
            name: flotilla-upgrade
        - name: cluster-tls
          secret:
            secretName: flotilla-cluster-tls
            defaultMode: 0440
            optional: true
