# Users that are kept in the cluster, and API tokens that may only publish.
listeners:
  ws: {allowAnonymous: true}
  mqtts:
    enabled: true
    tls: {existingSecret: server}
auth:
  clusterUsers: true
admin:
  tokens: {existingSecret: operators, publishKey: publish}
