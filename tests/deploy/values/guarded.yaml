# Both Ingresses, the admission policy, and the pods of a recovery.
admin:
  tokens: {existingSecret: operators}
listeners:
  ws: {path: /mqtt}
ingress:
  websocket: {enabled: true, host: mqtt.example.org, className: traefik, tlsSecret: web}
  dashboard: {enabled: true, host: admin.example.org}
scaleGuard: {enabled: true, scaleInTo: 3}
recover: {from: [2], into: 0}
