# `helm install flotilla helm/flotilla` works without any of these values. The tables in README.md are
# generated from the comments here.

## @section The cluster

## @param replicaCount Number of nodes. Three survive the loss of one; an even number survives no more than the odd one below it
replicaCount: 3
## @param config Configuration of the broker by section and key, such as `limits: {connections_max: 500}`. See docs/reference/configuration.md
config: {}
## @extra config.streams List of declared streams and groups, such as `[{name: "$share/workers/jobs/#"}]`. Removing an entry deletes nothing
## @extra config.integrations Bridges, HTTP endpoints, PostgreSQL tables and Kafka topics by name, each with the keys of `[integrations.NAME]`. A change restarts no pod
## @param integrationSecrets Names of secrets for `config.integrations`. Each key is the file `/etc/flotilla/integrations/SECRET/KEY`, reloaded when it changes
integrationSecrets: []
## @param zoneFromPodLabel Label of the pod with its zone. Copies are placed in different zones. Kubernetes 1.35 and later sets this label; empty: no zones
zoneFromPodLabel: topology.kubernetes.io/zone
## @param clusterDomain DNS domain of the Kubernetes cluster
clusterDomain: cluster.local
## @param bindAddress Address that listeners bind to: `0.0.0.0` for IPv4, or `[::]` for IPv6 and IPv4. IPv6 clusters need `[::]`
bindAddress: 0.0.0.0
cluster:
  ## @param cluster.port Port for connections between nodes
  port: 7883
  tls:
    ## @param cluster.tls.mode Source of the certificates between nodes: `chart` (created at the first install and kept), `cert-manager`, `existing-secret`, or `none` (not encrypted)
    mode: chart
    ## @param cluster.tls.existingSecret Secret with `ca.crt`, `tls.crt` and `tls.key`, for the mode `existing-secret`
    existingSecret: ""
    ca:
      ## @param cluster.tls.ca.existingSecret Secret whose `ca.crt` lists the CAs that nodes accept, instead of their own. Needed to change the CA (docs/operation/kubernetes.md)
      existingSecret: ""
    ## @param cluster.tls.validityDays Validity of certificates created by the chart, in days
    validityDays: 3650
    certManager:
      ## @param cluster.tls.certManager.issuerRef Issuer for the mode `cert-manager`; empty: a CA for this cluster alone is created
      issuerRef: {}
      ## @param cluster.tls.certManager.duration Validity of a certificate
      duration: 2160h
      ## @param cluster.tls.certManager.renewBefore Time before expiry at which it is renewed. Nodes load the new one without a restart
      renewBefore: 720h

## @section Listeners
## You can add listeners under any name. The values for NAME below apply to all listeners.

listeners:
  mqtt:
    ## @param listeners.mqtt.enabled MQTT over TCP, within the Kubernetes cluster
    enabled: true
    ## @param listeners.mqtt.protocol Protocol
    protocol: tcp
    ## @param listeners.mqtt.port Port of the node and the service
    port: 1883
    ## @param listeners.mqtt.insecure Permits unencrypted connections, so that the chart works without certificates. Disable the listener when you have some
    insecure: true
  ws:
    ## @param listeners.ws.enabled MQTT over WebSocket, within the Kubernetes cluster
    enabled: true
    ## @param listeners.ws.protocol Protocol
    protocol: ws
    ## @param listeners.ws.port Port of the node and the service
    port: 8083
    ## @param listeners.ws.insecure The same as for `mqtt`
    insecure: true
  mqtts:
    ## @param listeners.mqtts.enabled MQTT over TLS
    enabled: false
    ## @param listeners.mqtts.protocol Protocol
    protocol: tls
    ## @param listeners.mqtts.port Port of the node and the service
    port: 8883
  wss:
    ## @param listeners.wss.enabled MQTT over secure WebSocket
    enabled: false
    ## @param listeners.wss.protocol Protocol
    protocol: wss
    ## @param listeners.wss.port Port of the node and the service
    port: 8084
## @extra listeners.NAME.enabled Whether the listener exists. Default: true for listeners that you add
## @extra listeners.NAME.protocol `tcp`, `tls`, `ws` or `wss`
## @extra listeners.NAME.port Port of the node, and of the service unless `service.port` is set
## @extra listeners.NAME.insecure Permits unencrypted connections
## @extra listeners.NAME.allowAnonymous Permits clients without a password or a certificate. Default: false
## @extra listeners.NAME.path Path of the WebSocket, such as `/mqtt`; others get 404. Default: any path
## @extra listeners.NAME.allowedOrigins Origins of web pages on other hosts that may connect by WebSocket, such as `https://app.example`; `*`: all
## @extra listeners.NAME.proxyProtocol PROXY protocol of the load balancer, versions 1 and 2: `off`, `optional` or `required`
## @extra listeners.NAME.proxyTrusted Address blocks whose PROXY headers, and for WebSocket `X-Forwarded-For`, are trusted. Required unless `proxyProtocol` is `off`
## @extra listeners.NAME.tcpKeepalive Idle time before TCP probes; must be below the idle timeout of the load balancer. Default: `1m` for clients without a keep alive, else none
## @extra listeners.NAME.tcpUserTimeout Time that sent bytes may stay unacknowledged; at least 1.5 times the client's keep alive. Default: `1m`
## @extra listeners.NAME.tls.existingSecret Secret with `tls.crt` and `tls.key`
## @extra listeners.NAME.tls.certManager.issuerRef Issuer of cert-manager for the certificate, instead of a secret
## @extra listeners.NAME.tls.certManager.dnsNames Names in the certificate, in addition to those of the service
## @extra listeners.NAME.tls.certManager.serviceNames Whether the certificate has the service's `.svc` names, which public CAs refuse. Default: true
## @extra listeners.NAME.tls.certManager.duration Validity of the certificate. Default: `2160h`
## @extra listeners.NAME.tls.certManager.renewBefore Time before expiry at which it is renewed. Default: `720h`
## @extra listeners.NAME.tls.clientCa.existingSecret Secret with the CAs of client certificates. Clients then need a certificate, unless `optional` is set
## @extra listeners.NAME.tls.clientCa.key Key in that secret. Default: `ca.crt`
## @extra listeners.NAME.tls.clientCa.crlKey Key in that secret with revocation lists. Default: none
## @extra listeners.NAME.tls.clientCa.optional Whether clients without a certificate can authenticate in another way, such as a password. Default: false
## @extra listeners.NAME.tls.clientCa.strict Whether a client's chain has to end at a valid root CA in that secret, as in Mosquitto. Default: false
## @extra listeners.NAME.tls.clientCa.allowExpired Whether expired certificates are accepted, with the mark `expired` for access rules. Default: false
## @extra listeners.NAME.tls.clientCa.clientId Name in a certificate that is the client id, such as `common-name`. Default: `config.auth.certificate_client_id`
## @extra listeners.NAME.allowFrom Peers (as in a NetworkPolicy) that may connect. Default: pods of the namespace; everybody for `LoadBalancer`, `NodePort` and an Ingress
## @extra listeners.NAME.service.enabled Whether the listener has a service. Default: true
## @extra listeners.NAME.service.type `ClusterIP`, `LoadBalancer` or `NodePort`
## @extra listeners.NAME.service.exposePlainText Required to expose an unencrypted listener, for example behind a load balancer that terminates TLS
## @extra listeners.NAME.service.port Port of the service, if it differs
## @extra listeners.NAME.service.nodePort Port on the Kubernetes nodes
## @extra listeners.NAME.service.annotations Annotations, such as those for the load balancer of your cloud
## @extra listeners.NAME.service.labels Additional labels
## @extra listeners.NAME.service.loadBalancerClass Class of the load balancer
## @extra listeners.NAME.service.loadBalancerIP Requested address of the load balancer
## @extra listeners.NAME.service.loadBalancerSourceRanges Address blocks that may connect
## @extra listeners.NAME.service.allocateLoadBalancerNodePorts Whether node ports are allocated for a load balancer
## @extra listeners.NAME.service.externalTrafficPolicy `Cluster`, or `Local` to keep the address of the client
## @extra listeners.NAME.service.internalTrafficPolicy `Cluster` or `Local`
## @extra listeners.NAME.service.ipFamilyPolicy `SingleStack`, `PreferDualStack` (set `bindAddress` too) or `RequireDualStack`

## @section Ingress

ingress:
  websocket:
    ## @param ingress.websocket.enabled Creates an Ingress for MQTT over WebSocket
    enabled: false
    ## @param ingress.websocket.listener Listener behind it, whose `path` it uses
    listener: ws
    ## @param ingress.websocket.host Host name
    host: ""
    ## @param ingress.websocket.className Ingress class; empty: the default
    className: ""
    ## @param ingress.websocket.tlsSecret Secret with the certificate; empty: TLS is left to the controller
    tlsSecret: ""
    ## @param ingress.websocket.annotations Annotations for the controller
    annotations: {}
  dashboard:
    ## @param ingress.dashboard.enabled Creates an Ingress for the admin port. Needs `admin.tokens`
    enabled: false
    ## @param ingress.dashboard.host Host name
    host: ""
    ## @param ingress.dashboard.className Ingress class; empty: the default
    className: ""
    ## @param ingress.dashboard.tlsSecret Secret with the certificate; empty: TLS is left to the controller
    tlsSecret: ""
    ## @param ingress.dashboard.annotations Annotations for the controller
    annotations: {}

## @section Authentication and access
## The users of `flotilla ctl users` need no value. Files come from existing secrets, and are reloaded without a restart
## when they change. Other settings are in `config.auth` and `config.access`.

auth:
  passwords:
    ## @param auth.passwords.existingSecret Secret with a password file, as created by `flotilla passwd`
    existingSecret: ""
    ## @param auth.passwords.key Key in that secret
    key: users
  jwt:
    ## @param auth.jwt.existingSecret Secret with keys for JSON Web Tokens. Also set `config.auth.jwt_algorithms`
    existingSecret: ""
    ## @param auth.jwt.keys Keys in that secret: public keys in PEM, key sets (JWKS), or secrets of at least 32 bytes
    keys: [jwks.json]
  serviceCa:
    ## @param auth.serviceCa.existingSecret Secret with the CAs for `config.auth.jwt_keys_url` and `config.auth.http.url`
    existingSecret: ""
    ## @param auth.serviceCa.key Key in that secret
    key: ca.crt
access:
  ## @param access.rules Access rules, one per line; the first that matches decides. Without rules everything is permitted, except publishing to `$SYS`, `$share` and `$queue`
  rules: ""
  ## @param access.existingSecret Secret with the access rules, instead of `access.rules`
  existingSecret: ""
  ## @param access.key Key in that secret
  key: rules

## @section Stopping

drain:
  ## @param drain.loadBalancerSeconds Time for load balancers to notice that a pod stops, before its clients are disconnected
  loadBalancerSeconds: 8
  ## @param drain.stopSeconds Time for a node to disconnect its clients, hand over its shards and write a checkpoint
  ## A large node needs 15 seconds, and one more for each 2,500 connections and each 25,000 sessions on it.
  stopSeconds: 30
  ## @param drain.terminationGracePeriodSeconds Default: the sum of both plus 20. Lower values are refused
  terminationGracePeriodSeconds: null

## @section Storage

persistence:
  ## @param persistence.enabled Whether data is kept when a pod is replaced. Otherwise the new pod copies it from the other nodes
  enabled: true
  ## @param persistence.size Size of each node's volume
  size: 10Gi
  ## @param persistence.storageClass Storage class; empty: the default of the Kubernetes cluster
  storageClass: ""
  ## @param persistence.accessModes Access modes of the volumes
  accessModes: [ReadWriteOnce]
  ## @param persistence.annotations Annotations of the claims
  annotations: {}
  ## @param persistence.whenScaled What happens to the claims of removed pods
  whenScaled: Retain
  ## @param persistence.whenDeleted What happens to the claims when the StatefulSet is deleted
  whenDeleted: Retain

## @section Backup
## `flotilla ctl backup` writes all that the cluster stores to a volume of its own. This needs `admin.tokens`.

backup:
  ## @param backup.enabled Creates a CronJob for backups
  enabled: false
  ## @param backup.schedule Schedule in cron syntax
  schedule: "0 2 * * *"
  ## @param backup.timeZone Time zone of the schedule
  timeZone: Etc/UTC
  ## @param backup.keep Number of backups to keep. The volume needs room for one more
  keep: 7
  ## @param backup.alertAfter Age of the last complete backup from which an alert fires, such as `15m`; empty: as before, and 26 hours at first
  alertAfter: ""
  ## @param backup.timeoutSeconds Time after which a backup is stopped, so that the next one can start
  timeoutSeconds: 21600
  ## @param backup.existingClaim Claim for the backups; empty: the chart creates one, which `helm uninstall` leaves in place
  existingClaim: ""
  ## @param backup.size Size of the created claim
  size: 20Gi
  ## @param backup.storageClass Storage class of the created claim; empty: the default of the Kubernetes cluster
  storageClass: ""
  ## @param backup.resources Resources of the backup and restore jobs; empty: 100m of CPU and 128Mi of memory, with a limit of 1Gi
  resources: {}
  ## @param backup.restore File on the volume to restore, or `latest`. While it is set, services lead no clients to the nodes and backups pause (docs/operation/kubernetes.md)
  restore: ""
  ## @param backup.restoreId A cluster restores each name once. With another id, it restores what was left out
  restoreId: ""
  ## @param backup.restoreAllTimers Also restore timers that may have fired or been cancelled
  restoreAllTimers: false
  ## @param backup.restoreOverwrites Set a running cluster's retained messages, passwords and rules back to the backup
  restoreOverwrites: false
  ## @param backup.restoreReplaces [nullable] `true`: a new cluster replaces the original, which must be gone. `false`: it is a copy, with paused integrations. Required with a bridge or a consumer
  restoreReplaces: null
  ## @param backup.restoreWillWait Time after which a replacement publishes the retained wills of clients that have not returned; empty: 10 minutes
  restoreWillWait: ""
  ## @param backup.restoreRewindsKafka Move consumers back to the saved offsets in Kafka
  restoreRewindsKafka: false
## @extra recover.from Ordinals of the pods whose claims survive. Only for `helm template` (docs/operation/recovery.md)
## @extra recover.into Ordinal of a lost pod, which gets a new claim for the merged data

## @section Image

image:
  ## @param image.repository Image, built by `docker build -f deploy/Dockerfile -t flotilla:TAG .`
  repository: flotilla
  ## @param image.tag Tag; empty: the chart's appVersion
  tag: ""
  ## @param image.digest Digest (`sha256:...`); overrides the tag
  digest: ""
  ## @param image.pullPolicy Pull policy
  pullPolicy: IfNotPresent
  ## @param image.pullSecrets Names of secrets for the registry
  pullSecrets: []

## @section Placement and updates

resources:
  requests:
    ## @param resources.requests.cpu Reserved CPU
    cpu: 250m
    ## @param resources.requests.memory Reserved memory
    memory: 512Mi
  # No CPU limit: a throttled node misses its heartbeats.
  limits:
    ## @param resources.limits.memory Memory limit; see docs/operation/planning.md
    memory: 2Gi
## @param minReadySeconds Time that a new pod has to be ready before the next one is replaced
minReadySeconds: 10
## @param updateStrategy `RollingUpdate`, or `OnDelete`: a pod is updated only when you delete it
updateStrategy: RollingUpdate
## @param updatePartition Pods with lower ordinals are not updated
updatePartition: 0
upgradeHook:
  ## @param upgradeHook.enabled Runs a Job before upgrades and rollbacks that checks the values and moves data off surplus pods
  enabled: true
scaleGuard:
  ## @param scaleGuard.enabled Installs an admission policy that refuses to remove pods unprepared. Needs cluster-wide rights
  enabled: false
  ## @param scaleGuard.scaleInTo Confirms a lower `replicaCount` where Helm does not run the hook itself; 0: none
  scaleInTo: 0
jobs:
  ## @param jobs.resources Resources of hooks, tests and backups. Default: small requests, and the CPU limit of the nodes
  resources: {}
  ## @param jobs.podLabels Labels of all pods but the nodes, in addition to `podLabels`
  podLabels: {}
  ## @param jobs.podAnnotations Annotations of all pods but the nodes, instead of `podAnnotations`
  podAnnotations: {}
podDisruptionBudget:
  ## @param podDisruptionBudget.enabled Permits as many evictions at once as a shard can lose copies. With one or two nodes there is no budget
  enabled: true
  ## @param podDisruptionBudget.unhealthyPodEvictionPolicy Whether pods that are not ready may always be evicted
  unhealthyPodEvictionPolicy: AlwaysAllow
topologySpread:
  ## @param topologySpread.hostname Placement on different machines: `ScheduleAnyway`, `DoNotSchedule` or `off`
  hostname: ScheduleAnyway
  ## @param topologySpread.zone Placement in different zones: `ScheduleAnyway`, `DoNotSchedule` or `off`
  zone: ScheduleAnyway
  ## @param topologySpread.extra Additional topology spread constraints
  extra: []
## @param nodeSelector Labels of machines that pods may run on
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
    ## @param probes.startup.periodSeconds Interval of the startup probe (`/startupz`): the node has been ready once
    periodSeconds: 5
    ## @param probes.startup.failureThreshold Failures before a restart. The default permits an hour: reading a large store takes time, and a restart does not help while other nodes are missing
    failureThreshold: 720
  readiness:
    ## @param probes.readiness.periodSeconds Interval of the readiness probe (`/readyz`): the node is a member, holds its lease and is not stopping
    periodSeconds: 3
    ## @param probes.readiness.failureThreshold Failures before the pod gets no new clients
    failureThreshold: 2
    ## @param probes.readiness.timeoutSeconds Timeout of the readiness probe
    timeoutSeconds: 2
  liveness:
    ## @param probes.liveness.periodSeconds Interval of the liveness probe (`/livez`): the process responds. It ignores the cluster, so a partition restarts no pod
    periodSeconds: 10
    ## @param probes.liveness.failureThreshold Failures before the container is restarted
    failureThreshold: 6
    ## @param probes.liveness.timeoutSeconds Timeout of the liveness probe
    timeoutSeconds: 5

## @section Security

serviceAccount:
  ## @param serviceAccount.create Whether a service account is created. Its token is not mounted
  create: true
  ## @param serviceAccount.name Name of the service account, created or existing
  name: ""
  ## @param serviceAccount.annotations Annotations of the service account
  annotations: {}
podSecurityContext:
  ## @param podSecurityContext.runAsNonRoot Refuses to run as root
  runAsNonRoot: true
  ## @param podSecurityContext.runAsUser User. OpenShift assigns the user and both groups, unless you change one of them
  runAsUser: 65532
  ## @param podSecurityContext.runAsGroup Group
  runAsGroup: 65532
  ## @param podSecurityContext.fsGroup Group of the volumes
  fsGroup: 65532
  ## @param podSecurityContext.fsGroupChangePolicy When the files of a volume are changed to that group
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    ## @param podSecurityContext.seccompProfile.type Seccomp profile
    type: RuntimeDefault
containerSecurityContext:
  ## @param containerSecurityContext.allowPrivilegeEscalation Whether processes may gain privileges
  allowPrivilegeEscalation: false
  ## @param containerSecurityContext.readOnlyRootFilesystem The node only writes to its volume
  readOnlyRootFilesystem: true
  capabilities:
    ## @param containerSecurityContext.capabilities.drop Dropped capabilities
    drop: [ALL]
networkPolicy:
  ## @param networkPolicy.enabled Restricts connections to and from the pods to those that are needed
  enabled: true
  ## @param networkPolicy.adminFrom Peers that may connect to the admin port. Default: pods of all namespaces. API and dashboard need a token in addition
  adminFrom: []
  ## @param networkPolicy.extraIngress Additional ingress rules
  extraIngress: []
  ## @param networkPolicy.allowTargets Permits connections to the integrations, login service and keys in these values: their ports at any address, and the namespaces of services
  allowTargets: true
  ## @param networkPolicy.extraEgress Additional egress rules for the nodes and the upgrade hook, such as one for the control plane of a service mesh
  extraEgress: []

## @section Watching

admin:
  ## @param admin.port Port for health, metrics, API and dashboard
  port: 9100
  tokens:
    ## @param admin.tokens.existingSecret Secret with the tokens for API and dashboard. Without it, they answer within the pod only
    existingSecret: ""
    ## @param admin.tokens.writeKey Key in that secret with tokens for reading and writing, one per line. `flotilla ctl` in the pods uses the first
    writeKey: write
    ## @param admin.tokens.readKey Key in that secret with tokens for reading. Default: none
    readKey: ""
    ## @param admin.tokens.publishKey Key in that secret with tokens that may only publish, as lines `TOKEN FILTER...`. Default: none
    publishKey: ""
  tls:
    ## @param admin.tls.existingSecret Secret with `tls.crt` and `tls.key`. With it, API, dashboard and metrics use HTTPS
    existingSecret: ""
    ## @param admin.tls.serverName Host in that certificate, which Prometheus and `flotilla ctl` in the pods expect
    serverName: ""
    ## @param admin.tls.caKey Key in that secret with the certificate's CA. Empty: a public CA
    caKey: ca.crt
  ## @param admin.annotations Annotations of the admin service
  annotations: {}
metrics:
  serviceMonitor:
    ## @param metrics.serviceMonitor.enabled Creates a ServiceMonitor for the Prometheus operator
    enabled: false
    ## @param metrics.serviceMonitor.labels Labels that your Prometheus selects by
    labels: {}
    ## @param metrics.serviceMonitor.namespace Namespace; empty: that of the release
    namespace: ""
    ## @param metrics.serviceMonitor.interval Scrape interval
    interval: 15s
    ## @param metrics.serviceMonitor.scrapeTimeout Scrape timeout
    scrapeTimeout: 10s
    ## @param metrics.serviceMonitor.relabelings Additional relabelings
    relabelings: []
    ## @param metrics.serviceMonitor.metricRelabelings Relabelings of metrics
    metricRelabelings: []
  podMonitor:
    ## @param metrics.podMonitor.enabled Creates a PodMonitor instead. One of both is enough
    enabled: false
    ## @param metrics.podMonitor.labels Labels that your Prometheus selects by
    labels: {}
    ## @param metrics.podMonitor.namespace Namespace; empty: that of the release
    namespace: ""
    ## @param metrics.podMonitor.interval Scrape interval
    interval: 15s
    ## @param metrics.podMonitor.scrapeTimeout Scrape timeout
    scrapeTimeout: 10s
    ## @param metrics.podMonitor.relabelings Additional relabelings
    relabelings: []
    ## @param metrics.podMonitor.metricRelabelings Relabelings of metrics
    metricRelabelings: []
  prometheusRule:
    ## @param metrics.prometheusRule.enabled Installs the alert rules
    enabled: false
    ## @param metrics.prometheusRule.labels Labels that your Prometheus selects by
    labels: {}
    ## @param metrics.prometheusRule.namespace Namespace; empty: that of the release
    namespace: ""
    ## @param metrics.prometheusRule.runbookUrl URL of `/runbooks` on the admin service, or of a copy of `docs/runbooks`; empty: a port-forward to port 9100
    runbookUrl: ""
    ## @param metrics.prometheusRule.extraGroups Additional groups of rules
    extraGroups: []
  grafanaDashboard:
    ## @param metrics.grafanaDashboard.enabled Creates a ConfigMap with the dashboard for Grafana's sidecar
    enabled: false
    labels:
      ## @param metrics.grafanaDashboard.labels.grafana_dashboard Label that the sidecar selects by
      grafana_dashboard: "1"
    ## @param metrics.grafanaDashboard.annotations Annotations, such as the name of the folder
    annotations: {}
    ## @param metrics.grafanaDashboard.namespace Namespace; empty: that of the release
    namespace: ""

## @section Everything else

## @extra enabled For the `condition` of a parent chart that has this chart as a dependency
## @extra global Values that a parent chart shares with its subcharts. This chart uses none of them
## @param nameOverride Replaces the name of the chart
nameOverride: ""
## @param fullnameOverride Replaces the name of all objects
fullnameOverride: ""
## @param commonLabels Labels of all objects
commonLabels: {}
## @param commonAnnotations Annotations of all objects
commonAnnotations: {}
## @param podLabels Labels of the pods
podLabels: {}
## @param podAnnotations Annotations of the pods
podAnnotations: {}
## @param restartOnConfigChange Restarts the pods, one at a time, when a setting changes that needs it. Limits, access rules and other reloadable settings never restart pods
restartOnConfigChange: true
## @param extraEnv Additional environment variables
extraEnv: []
## @param extraEnvFrom Additional sources of environment variables
extraEnvFrom: []
## @param extraVolumes Additional volumes
extraVolumes: []
## @param extraVolumeMounts Additional mounts in the container
extraVolumeMounts: []
## @param extraContainers Additional containers in the pods
extraContainers: []
## @param initContainers Init containers
initContainers: []
## @param extraObjects Additional objects, as templates
extraObjects: []
test:
  ## @param test.messages Whether `helm test` also sends messages through the first unencrypted listener
  messages: true
  ## @param test.topic Topic of these messages; access rules have to permit it
  topic: flotilla-smoke-test
  user:
    ## @param test.user.existingSecret Secret with `username` and `password` (type `kubernetes.io/basic-auth`) for these messages. Without it, a refused anonymous client counts as success
    existingSecret: ""
