# The values of an early chart. The last release still has them if every upgrade used `--reuse-values`.
# `helm install flotilla helm/flotilla` works without any of these. The table in README.md is made from the comments here.

## @section The cluster

## @param replicaCount Nodes. Three stand the loss of one; an even number stands no more than the odd one below it
replicaCount: 3
## @param config Any other part of the broker's configuration by section and key, as `limits: {connections_max: 500}`; what the keys mean is in docs/configuration.md
config: {}
## @param zoneFromPodLabel Label of the pod that says where it stands, so that copies go to different zones. Kubernetes 1.35 sets this one by itself; empty: no zones
zoneFromPodLabel: topology.kubernetes.io/zone
## @param clusterDomain DNS domain of the Kubernetes cluster
clusterDomain: cluster.local
## @param bindAddress Address that listeners bind to: `0.0.0.0`, or `[::]` where pods have IPv6 addresses
bindAddress: 0.0.0.0
cluster:
  ## @param cluster.port Port on which nodes reach each other
  port: 7883
  tls:
    ## @param cluster.tls.mode Where the certificates between nodes come from: `chart` (made at the first install and kept), `cert-manager`, `existing-secret`, or `none` (plain text)
    mode: chart
    ## @param cluster.tls.existingSecret Secret with `ca.crt`, `tls.crt` and `tls.key`, for the mode `existing-secret`
    existingSecret: ""
    ## @param cluster.tls.validityDays Days that certificates made by the chart are valid
    validityDays: 3650
    certManager:
      ## @param cluster.tls.certManager.issuerRef Issuer to use in the mode `cert-manager`; empty: an authority for this cluster alone is made
      issuerRef: {}
      ## @param cluster.tls.certManager.duration How long a certificate is valid
      duration: 2160h
      ## @param cluster.tls.certManager.renewBefore How long before its end it is renewed; nodes take the new one without a restart
      renewBefore: 720h

## @section Listeners
## Names are free. What is written as NAME below holds for each, the predefined ones included.

listeners:
  mqtt:
    ## @param listeners.mqtt.enabled MQTT over TCP, within the Kubernetes cluster
    enabled: true
    ## @param listeners.mqtt.protocol What it speaks below MQTT
    protocol: tcp
    ## @param listeners.mqtt.port Port of the node and of the service
    port: 1883
    ## @param listeners.mqtt.insecure Plain text and unknown clients are let in: there is no other way to start without certificates. Turn the listener off when you have some
    insecure: true
  ws:
    ## @param listeners.ws.enabled MQTT over WebSocket, within the Kubernetes cluster
    enabled: true
    ## @param listeners.ws.protocol What it speaks below MQTT
    protocol: ws
    ## @param listeners.ws.port Port of the node and of the service
    port: 8083
    ## @param listeners.ws.insecure As of `mqtt`
    insecure: true
  mqtts:
    ## @param listeners.mqtts.enabled MQTT over TLS
    enabled: false
    ## @param listeners.mqtts.protocol What it speaks below MQTT
    protocol: tls
    ## @param listeners.mqtts.port Port of the node and of the service
    port: 8883
  wss:
    ## @param listeners.wss.enabled MQTT over secure WebSocket
    enabled: false
    ## @param listeners.wss.protocol What it speaks below MQTT
    protocol: wss
    ## @param listeners.wss.port Port of the node and of the service
    port: 8084
## @extra listeners.NAME.enabled Whether it is there. Default: true for listeners you add
## @extra listeners.NAME.protocol `tcp`, `tls`, `ws` or `wss`
## @extra listeners.NAME.port Port of the node, and of the service unless `service.port` differs
## @extra listeners.NAME.insecure Permits plain text and unknown clients
## @extra listeners.NAME.allowAnonymous Permits unknown clients over TLS
## @extra listeners.NAME.path Path of the WebSocket. Default: `/mqtt`
## @extra listeners.NAME.allowedOrigins Origins of web pages of other hosts that may connect by WebSocket, as `https://app.example`; `*`: any
## @extra listeners.NAME.proxyProtocol PROXY protocol of the load balancer, versions 1 and 2: `off`, `optional` or `required`
## @extra listeners.NAME.proxyTrusted Blocks of addresses whose PROXY headers are believed; needed unless it is `off`
## @extra listeners.NAME.tcpKeepalive Time after which an idle connection is probed; below the idle limit of the load balancer. Default: `1m`
## @extra listeners.NAME.tcpUserTimeout Time that sent bytes may stay unacknowledged. Default: `1m`
## @extra listeners.NAME.tls.existingSecret Secret with `tls.crt` and `tls.key`
## @extra listeners.NAME.tls.certManager.issuerRef Issuer of cert-manager that makes the certificate instead
## @extra listeners.NAME.tls.certManager.dnsNames Names in the certificate, besides those of the service
## @extra listeners.NAME.tls.certManager.duration How long it is valid. Default: `2160h`
## @extra listeners.NAME.tls.certManager.renewBefore How long before its end it is renewed. Default: `720h`
## @extra listeners.NAME.tls.clientCa.existingSecret Secret with the certificates of those who sign client certificates: a client has to show one then, unless it is optional
## @extra listeners.NAME.tls.clientCa.key Key in that secret. Default: `ca.crt`
## @extra listeners.NAME.tls.clientCa.crlKey Key in that secret with the lists of revoked certificates; none by default
## @extra listeners.NAME.tls.clientCa.optional Whether a client without a certificate is known otherwise, as by a password. Default: false
## @extra listeners.NAME.allowFrom Peers (as in a NetworkPolicy) that may connect. Default: the namespace's pods; everybody for `LoadBalancer` and `NodePort`
## @extra listeners.NAME.service.enabled Whether it has a service. Default: true
## @extra listeners.NAME.service.type `ClusterIP`, `LoadBalancer` or `NodePort`: each listener is internal or external on its own
## @extra listeners.NAME.service.exposePlainText Has to be true for a plain-text listener to be given to the outside, as behind a load balancer that ends TLS
## @extra listeners.NAME.service.port Port of the service, where it differs
## @extra listeners.NAME.service.nodePort Port on the Kubernetes nodes
## @extra listeners.NAME.service.annotations Annotations, as those for the cloud's load balancer
## @extra listeners.NAME.service.labels More labels
## @extra listeners.NAME.service.loadBalancerClass Class of the load balancer
## @extra listeners.NAME.service.loadBalancerIP Address asked of the load balancer
## @extra listeners.NAME.service.loadBalancerSourceRanges Blocks of addresses that may connect
## @extra listeners.NAME.service.allocateLoadBalancerNodePorts Whether node ports are made for a load balancer
## @extra listeners.NAME.service.externalTrafficPolicy `Cluster`, or `Local` to keep the client's address
## @extra listeners.NAME.service.internalTrafficPolicy `Cluster` or `Local`
## @extra listeners.NAME.service.ipFamilyPolicy `SingleStack`, `PreferDualStack` or `RequireDualStack`

## @section Who may come in, and what they may do
## Files are mounted from secrets of yours, and taken without a restart when they change. The rest is in `config.auth` and `config.access`.

auth:
  passwords:
    ## @param auth.passwords.existingSecret Secret with a file of users and their passwords, as `flotilla passwd` makes it
    existingSecret: ""
    ## @param auth.passwords.key Key in that secret
    key: users
  jwt:
    ## @param auth.jwt.existingSecret Secret with keys for JSON Web Tokens; how they sign is said by `config.auth.jwt_algorithms`
    existingSecret: ""
    ## @param auth.jwt.keys Keys in that secret, each a public key in PEM, a key set (JWKS), or a secret of 32 bytes or more
    keys: [jwks.json]
  serviceCa:
    ## @param auth.serviceCa.existingSecret Secret with the certificates of those who sign for `config.auth.jwt_keys_url` and `config.auth.http.url`
    existingSecret: ""
    ## @param auth.serviceCa.key Key in that secret
    key: ca.crt
access:
  ## @param access.rules Rules, one a line, of which the first that matches decides. Empty, and no secret: everything is allowed but publishing to `$` topics
  rules: ""
  ## @param access.existingSecret Secret with the rules instead
  existingSecret: ""
  ## @param access.key Key in that secret
  key: rules

## @section Stopping

drain:
  ## @param drain.loadBalancerSeconds Time between the pod's removal from its services and the stop, for load balancers to notice
  loadBalancerSeconds: 8
  ## @param drain.stopSeconds Time the node may take to say goodbye to its clients, hand over what it leads and write its checkpoint
  stopSeconds: 30
  ## @param drain.terminationGracePeriodSeconds Default: the sum of both and 20. Less is refused
  terminationGracePeriodSeconds: null

## @section Storage

persistence:
  ## @param persistence.enabled Whether data outlives the pod. Without it a pod that moves comes back as a new node
  enabled: true
  ## @param persistence.size Size of each node's volume
  size: 10Gi
  ## @param persistence.storageClass Storage class; empty: the cluster's default
  storageClass: ""
  ## @param persistence.accessModes Access modes of the volumes
  accessModes: [ReadWriteOnce]
  ## @param persistence.annotations Annotations of the claims
  annotations: {}
  ## @param persistence.whenScaled What becomes of the claims of pods that are scaled away
  whenScaled: Retain
  ## @param persistence.whenDeleted What becomes of the claims when the StatefulSet is deleted
  whenDeleted: Retain

## @section Image

image:
  ## @param image.repository Image, made by `docker build -f deploy/Dockerfile -t flotilla:TAG .`
  repository: flotilla
  ## @param image.tag Tag; empty: the chart's appVersion
  tag: ""
  ## @param image.digest Digest (`sha256:...`), which goes before the tag
  digest: ""
  ## @param image.pullPolicy When it is pulled
  pullPolicy: IfNotPresent
  ## @param image.pullSecrets Names of secrets for the registry
  pullSecrets: []

## @section Placement and updates

resources:
  requests:
    ## @param resources.requests.cpu CPU that is set aside
    cpu: 250m
    ## @param resources.requests.memory Memory that is set aside
    memory: 512Mi
  # No limit on CPU: a node that is throttled misses its heartbeats.
  limits:
    ## @param resources.limits.memory Memory beyond which the process is ended
    memory: 2Gi
## @param minReadySeconds Time a new pod has to be ready before the next is stopped, so that clients settle
minReadySeconds: 10
## @param updatePartition Pods below this ordinal stay as they are in an update
updatePartition: 0
podDisruptionBudget:
  ## @param podDisruptionBudget.enabled As many pods may be evicted at once as a shard can lose copies; where that is none, there is no budget
  enabled: true
  ## @param podDisruptionBudget.unhealthyPodEvictionPolicy Whether pods that are not ready may always be evicted
  unhealthyPodEvictionPolicy: AlwaysAllow
topologySpread:
  ## @param topologySpread.hostname How pods are kept on different machines: `ScheduleAnyway`, `DoNotSchedule` or `off`
  hostname: ScheduleAnyway
  ## @param topologySpread.zone How pods are kept in different zones: `ScheduleAnyway`, `DoNotSchedule` or `off`
  zone: ScheduleAnyway
  ## @param topologySpread.extra More constraints, as Kubernetes has them
  extra: []
## @param nodeSelector Labels of machines to run on
nodeSelector: {}
## @param tolerations Tolerations of the pods
tolerations: []
## @param affinity Affinity of the pods
affinity: {}
## @param priorityClassName Priority class of the pods
priorityClassName: ""
## @param schedulerName Scheduler of the pods
schedulerName: ""
## @param runtimeClassName Runtime class of the pods
runtimeClassName: ""
## @param dnsConfig DNS settings of the pods
dnsConfig: {}

## @section Probes

probes:
  startup:
    ## @param probes.startup.periodSeconds How often `/startupz` is asked: whether the node was ready once
    periodSeconds: 5
    ## @param probes.startup.failureThreshold How often it may fail. An hour by default: reading a large store takes time, and waiting for the other nodes is not mended by a restart
    failureThreshold: 720
  readiness:
    ## @param probes.readiness.periodSeconds How often `/readyz` is asked: joined, holds its lease, not stopping
    periodSeconds: 3
    ## @param probes.readiness.failureThreshold How often it may fail before clients are sent elsewhere
    failureThreshold: 2
    ## @param probes.readiness.timeoutSeconds How long an answer may take
    timeoutSeconds: 2
  liveness:
    ## @param probes.liveness.periodSeconds How often `/livez` is asked: whether the process answers at all. It knows nothing of the cluster, so a partition restarts nobody
    periodSeconds: 10
    ## @param probes.liveness.failureThreshold How often it may fail before the container is restarted
    failureThreshold: 6
    ## @param probes.liveness.timeoutSeconds How long an answer may take
    timeoutSeconds: 5

## @section Security

serviceAccount:
  ## @param serviceAccount.create Whether a service account is made; its token is not mounted
  create: true
  ## @param serviceAccount.name Name of the service account, made or there
  name: ""
  ## @param serviceAccount.annotations Annotations of the service account
  annotations: {}
podSecurityContext:
  ## @param podSecurityContext.runAsNonRoot Never as root
  runAsNonRoot: true
  ## @param podSecurityContext.runAsUser User
  runAsUser: 65532
  ## @param podSecurityContext.runAsGroup Group
  runAsGroup: 65532
  ## @param podSecurityContext.fsGroup Group that volumes belong to
  fsGroup: 65532
  ## @param podSecurityContext.fsGroupChangePolicy When the files of a volume are given to it
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    ## @param podSecurityContext.seccompProfile.type Which system calls are permitted
    type: RuntimeDefault
containerSecurityContext:
  ## @param containerSecurityContext.allowPrivilegeEscalation Whether it may gain more rights
  allowPrivilegeEscalation: false
  ## @param containerSecurityContext.readOnlyRootFilesystem It writes to its volume alone
  readOnlyRootFilesystem: true
  capabilities:
    ## @param containerSecurityContext.capabilities.drop Capabilities that it does without
    drop: [ALL]
networkPolicy:
  ## @param networkPolicy.enabled Whether only what is needed may talk to the pods, and they to others
  enabled: true
  ## @param networkPolicy.adminFrom Peers that reach health, metrics, the API and the dashboard; the latter two ask for a token. Default: pods of every namespace
  adminFrom: []
  ## @param networkPolicy.extraIngress More ingress rules
  extraIngress: []
  ## @param networkPolicy.extraEgress More egress rules
  extraEgress: []

## @section Watching

admin:
  ## @param admin.port Port of health, metrics, the API and the dashboard
  port: 9100
  tokens:
    ## @param admin.tokens.existingSecret Secret with the tokens for API and dashboard. Without it they answer within the pod only
    existingSecret: ""
    ## @param admin.tokens.writeKey Key in that secret with tokens that permit to look and to change, one a line; `flotilla ctl` in the pods uses the first
    writeKey: write
    ## @param admin.tokens.readKey Key in that secret with tokens that permit to look; none by default
    readKey: ""
  ## @param admin.annotations Annotations of its service
  annotations: {}
metrics:
  serviceMonitor:
    ## @param metrics.serviceMonitor.enabled Whether the Prometheus operator finds the nodes by their service
    enabled: false
    ## @param metrics.serviceMonitor.labels Labels that your Prometheus selects by
    labels: {}
    ## @param metrics.serviceMonitor.namespace Namespace to put it into; empty: the release's
    namespace: ""
    ## @param metrics.serviceMonitor.interval How often it scrapes
    interval: 15s
    ## @param metrics.serviceMonitor.scrapeTimeout How long a scrape may take
    scrapeTimeout: 10s
    ## @param metrics.serviceMonitor.relabelings More relabelings
    relabelings: []
    ## @param metrics.serviceMonitor.metricRelabelings Relabelings of metrics
    metricRelabelings: []
  podMonitor:
    ## @param metrics.podMonitor.enabled Whether it finds the pods instead. One of both is enough
    enabled: false
    ## @param metrics.podMonitor.labels Labels that your Prometheus selects by
    labels: {}
    ## @param metrics.podMonitor.namespace Namespace to put it into; empty: the release's
    namespace: ""
    ## @param metrics.podMonitor.interval How often it scrapes
    interval: 15s
    ## @param metrics.podMonitor.scrapeTimeout How long a scrape may take
    scrapeTimeout: 10s
    ## @param metrics.podMonitor.relabelings More relabelings
    relabelings: []
    ## @param metrics.podMonitor.metricRelabelings Relabelings of metrics
    metricRelabelings: []
  prometheusRule:
    ## @param metrics.prometheusRule.enabled Whether the alert rules are installed
    enabled: false
    ## @param metrics.prometheusRule.labels Labels that your Prometheus selects by
    labels: {}
    ## @param metrics.prometheusRule.namespace Namespace to put it into; empty: the release's
    namespace: ""
    ## @param metrics.prometheusRule.runbookUrl Address of the folder with the runbooks, where yours are; empty: `docs/runbooks` in the source
    runbookUrl: ""
    ## @param metrics.prometheusRule.extraGroups More groups of rules
    extraGroups: []
  grafanaDashboard:
    ## @param metrics.grafanaDashboard.enabled Whether the dashboard is there for Grafana's sidecar
    enabled: false
    labels:
      ## @param metrics.grafanaDashboard.labels.grafana_dashboard Label that the sidecar selects by; add yours beside it
      grafana_dashboard: "1"
    ## @param metrics.grafanaDashboard.annotations Annotations, as the folder's name
    annotations: {}
    ## @param metrics.grafanaDashboard.namespace Namespace to put it into; empty: the release's
    namespace: ""

## @section Everything else

## @param nameOverride Name in place of the chart's
nameOverride: ""
## @param fullnameOverride Name of all objects in place of the release's and the chart's
fullnameOverride: ""
## @param commonLabels Labels of all objects
commonLabels: {}
## @param commonAnnotations Annotations of all objects
commonAnnotations: {}
## @param podLabels Labels of the pods
podLabels: {}
## @param podAnnotations Annotations of the pods
podAnnotations: {}
## @param restartOnConfigChange Whether a changed configuration rolls the pods where a restart is what it takes; what the broker reads again while it runs, as limits and rules, rolls nobody
restartOnConfigChange: true
## @param extraEnv More environment variables
extraEnv: []
## @param extraEnvFrom More sources of environment variables
extraEnvFrom: []
## @param extraVolumes More volumes
extraVolumes: []
## @param extraVolumeMounts More mounts in the container
extraVolumeMounts: []
## @param extraContainers More containers in the pods
extraContainers: []
## @param initContainers Containers that run first
initContainers: []
## @param extraObjects More objects, as templates
extraObjects: []
test:
  ## @param test.messages Whether `helm test` also sends messages through the first plain listener, besides looking at the cluster
  messages: true
