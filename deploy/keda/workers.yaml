# Scales the Deployment `workers` on the backlog of the group $share/workers/jobs/#. See README.md.
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  name: workers
spec:
  scaleTargetRef:
    name: workers
  minReplicaCount: 1
  maxReplicaCount: 20
  pollingInterval: 15
  triggers:
    - type: prometheus
      metadata:
        serverAddress: http://prometheus-operated.monitoring.svc:9090
        # `max` counts a partition once while its leader moves. `last_over_time` bridges an election.
        query: sum(max by (partition) (last_over_time(flotilla_stream_backlog_messages{job="flotilla",stream="$share/workers/jobs/#"}[1m])))
        # One worker for each 1,000 unfinished messages.
        threshold: "1000"
        # A missing metric is an error, not an empty backlog.
        ignoreNullValues: "false"
