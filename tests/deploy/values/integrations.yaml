# Without Kafka, which a build of the broker may lack.
integrationSecrets: [targets, centre.example-tls]
config:
  mqtt: {presence_events: true}
  integrations:
    centre:
      kind: mqtt
      url: mqtts://centre.example:8883
      version: "3.1.1"
      from: ["sensors/#"]
      subscribe: ["sites/7/commands/#"]
      prefixes: {"": sites/7/, sensors/raw/: raw/7/}
      messages_per_second_max: 2000000
      tls_ca: /etc/flotilla/integrations/centre.example-tls/ca.crt
      tls_cert: /etc/flotilla/integrations/centre.example-tls/tls.crt
      tls_key: /etc/flotilla/integrations/centre.example-tls/tls.key
    alarm-hook:
      kind: http
      url: https://hooks.example/alarms?site=${topic[1]}&level=high
      from: ["alarms/#"]
      headers: {X-Device: "${client}", x.source: flotilla}
      body: |
        {"device": "${client}",
         "topic": "${topic}"}
      token_file: /etc/flotilla/integrations/targets/hook
    history:
      kind: postgres
      url: postgres://flotilla@postgres.data.svc/fleet
      from: ["$SYS/brokers/+/clients/#"]
      table: public.presence
      columns: {device: "${client}", event: "${payload}"}
      password_file: /etc/flotilla/integrations/targets/history
