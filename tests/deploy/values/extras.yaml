# All additional resources, and every section of the configuration.
replicaCount: 4
nameOverride: broker
commonLabels: {team: messaging}
commonAnnotations: {owner: messaging}
podLabels: {tier: backend}
podAnnotations: {reloader.stakater.com/auto: "true"}
restartOnConfigChange: false
config:
  node: {worker_threads: 4}
  limits: {connections_max: 1000000, packet_size_max: 2MiB, connect_timeout: 1m30s}
  queues: {when_full: drop-new, node_bytes_max: 1GiB, disk_bytes_max: 6GiB}
  streams:
    - {name: telemetry, filters: ["sensors/#", "meters/+/reading"], partitions: 8, key: topic, keep_for: 7d, bytes_max: 2GiB}
    - {name: "$share/workers/jobs/#", deliveries_max: 5, raise_qos_0: false}
    - {name: $queue/mail}
  mqtt: {shared_strategy: hash-topic, retain_available: false}
  durability: {ack: quorum}
  auth: {order: [http], http: {url: "http://127.0.0.1:9000/who", timeout: 2s, requests_max: 50}}
  storage: {shards: 32}
  log: {level: "info,broker=debug", format: text}
  cluster: {meta_voters_max: 3, server_reference: "mqtt.example.org \"west\""}
extraEnv: [{name: RUST_BACKTRACE, value: "1"}]
extraEnvFrom: [{secretRef: {name: more}}]
extraVolumes: [{name: more, emptyDir: {}}]
extraVolumeMounts: [{name: more, mountPath: /more}]
extraContainers: [{name: beside, image: beside:1}]
initContainers: [{name: before, image: before:1}]
extraObjects:
  - apiVersion: v1
    kind: ConfigMap
    metadata: {name: "{{ .Release.Name }}-more"}
    data: {key: value}
nodeSelector: {disk: nvme}
tolerations: [{key: dedicated, operator: Equal, value: mqtt, effect: NoSchedule}]
affinity: {nodeAffinity: {preferredDuringSchedulingIgnoredDuringExecution: [{weight: 1, preference: {matchExpressions: [{key: spot, operator: DoesNotExist}]}}]}}
priorityClassName: high
schedulerName: other
runtimeClassName: gvisor
dnsConfig: {options: [{name: ndots, value: "2"}]}
updatePartition: 2
minReadySeconds: 30
drain: {terminationGracePeriodSeconds: 120}
networkPolicy:
  adminFrom: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}}]
  extraEgress: [{ports: [{port: 443, protocol: TCP}]}]
  extraIngress: [{ports: [{port: 9999, protocol: TCP}]}]
