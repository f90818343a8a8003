# Users that are kept in the cluster, API tokens that may only publish, HTTPS for the API, backups
# and a restore.
listeners:
  ws: {allowAnonymous: true}
  mqtts:
    enabled: true
    tls: {existingSecret: server}
admin:
  tokens: {existingSecret: operators, publishKey: publish}
  tls: {existingSecret: admin, serverName: flotilla.example}
metrics:
  serviceMonitor: {enabled: true}
backup: {enabled: true, keep: 3, restore: latest}
