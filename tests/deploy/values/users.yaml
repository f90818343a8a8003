# All authentication methods: optional client certificates with a revocation list, passwords, tokens
# and a service. Also access rules and API tokens.
listeners:
  mqtt: {enabled: false}
  ws: {enabled: false}
  mqtts:
    enabled: true
    tls: {existingSecret: server}
  devices:
    protocol: tls
    port: 8885
    tls: {existingSecret: server, clientCa: {existingSecret: devices, crlKey: revoked.pem, optional: true, strict: true, allowExpired: true, clientId: dns}}
auth:
  passwords: {existingSecret: people}
  jwt: {existingSecret: issuer, keys: [old, new]}
  serviceCa: {existingSecret: authority}
config:
  auth:
    certificate_client_id: common-name
    client_ids: first-user
    jwt_audience: mqtt
    jwt_algorithms: [ES256, HS256]
    jwt_keys_url: https://id.example/keys
    http: {url: "https://auth.example/mqtt", timeout: 2s}
access:
  rules: |
    deny  all       devices/${client}/firmware
    allow all       devices/${client}/#
    group staff     anna
admin:
  tokens: {existingSecret: operators, readKey: read}
