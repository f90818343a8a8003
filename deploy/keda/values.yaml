# Values of the Helm chart for workers.yaml: the group, and a ServiceMonitor for its metrics.
config:
  streams:
    - name: $share/workers/jobs/#
metrics:
  serviceMonitor: {enabled: true}
