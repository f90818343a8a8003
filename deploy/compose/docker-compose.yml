# Test setup with three nodes, HAProxy, Prometheus with the alert rules, and Grafana with the
# dashboard:
#   docker build -f deploy/Dockerfile -t flotilla:0.8.0 . && docker compose -f deploy/compose/docker-compose.yml up
#
# All ports are published on the loopback address only, since clients are not authenticated. The
# nodes use a separate network without encryption.
version: "3.8"

x-node: &node
  image: flotilla:0.8.0
  restart: unless-stopped
  # Longer than node.stop_timeout.
  stop_grace_period: 45s
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  ulimits:
    # Above limits.connections_max: each connection takes a file descriptor.
    nofile: 524288
  networks: [clients, peers]

x-environment: &environment
  FLOTILLA__LISTENERS__MQTT__BIND: 0.0.0.0:1883
  FLOTILLA__LISTENERS__MQTT__INSECURE: "true"
  # Only HAProxy may send a PROXY header with the address of the client.
  FLOTILLA__LISTENERS__MQTT__PROXY_PROTOCOL: required
  FLOTILLA__LISTENERS__MQTT__PROXY_TRUSTED: 172.28.77.10/32
  FLOTILLA__LISTENERS__WS__PROTOCOL: ws
  FLOTILLA__LISTENERS__WS__BIND: 0.0.0.0:8083
  FLOTILLA__LISTENERS__WS__INSECURE: "true"
  FLOTILLA__LISTENERS__WS__PROXY_PROTOCOL: required
  FLOTILLA__LISTENERS__WS__PROXY_TRUSTED: 172.28.77.10/32
  FLOTILLA__ADMIN__BIND: 0.0.0.0:9100
  # Token for dashboard and API. Without one, they only accept requests from within the container.
  FLOTILLA__ADMIN__WRITE_TOKENS: ${FLOTILLA_TOKEN:-}
  # For `flotilla ctl` in the containers.
  FLOTILLA_TOKEN: ${FLOTILLA_TOKEN:-}
  FLOTILLA__CLUSTER__LISTEN: 0.0.0.0:7883
  FLOTILLA__CLUSTER__SEEDS: node-1:7883,node-2:7883,node-3:7883
  FLOTILLA__CLUSTER__INSECURE: "true"
  # A large node needs 15 s, and one more for each 2,500 connections and each 25,000 sessions on it.
  # Raise stop_grace_period with it.
  FLOTILLA__NODE__STOP_TIMEOUT: 30s

services:
  node-1:
    <<: *node
    environment:
      <<: *environment
      FLOTILLA__NODE__NAME: node-1
      FLOTILLA__CLUSTER__ADVERTISE: node-1:7883
    volumes: ["node-1:/var/lib/flotilla"]
    ports: ["127.0.0.1:9101:9100"]
  node-2:
    <<: *node
    environment:
      <<: *environment
      FLOTILLA__NODE__NAME: node-2
      FLOTILLA__CLUSTER__ADVERTISE: node-2:7883
    volumes: ["node-2:/var/lib/flotilla"]
    ports: ["127.0.0.1:9102:9100"]
  node-3:
    <<: *node
    environment:
      <<: *environment
      FLOTILLA__NODE__NAME: node-3
      FLOTILLA__CLUSTER__ADVERTISE: node-3:7883
    volumes: ["node-3:/var/lib/flotilla"]
    ports: ["127.0.0.1:9103:9100"]

  haproxy:
    image: haproxy:3.0
    restart: unless-stopped
    depends_on: [node-1, node-2, node-3]
    volumes: ["./haproxy.cfg:/usr/local/etc/haproxy/haproxy.cfg:ro"]
    ports: ["127.0.0.1:1883:1883", "127.0.0.1:8083:8083", "127.0.0.1:8404:8404"]
    networks:
      clients:
        ipv4_address: 172.28.77.10

  prometheus:
    image: prom/prometheus:v3.5.0
    restart: unless-stopped
    volumes:
      - ./prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ../prometheus/alerts.yml:/etc/prometheus/alerts.yml:ro
      - prometheus:/prometheus
    ports: ["127.0.0.1:9090:9090"]
    networks: [clients]

  grafana:
    image: grafana/grafana:12.1.0
    restart: unless-stopped
    environment:
      # Read-only access without login, so there is no default password.
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_AUTH_ANONYMOUS_ORG_ROLE: Viewer
      GF_AUTH_DISABLE_LOGIN_FORM: "true"
      GF_SECURITY_DISABLE_INITIAL_ADMIN_CREATION: "true"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /var/lib/grafana/dashboards/flotilla.json
    volumes:
      - ./grafana/datasources:/etc/grafana/provisioning/datasources:ro
      - ./grafana/dashboards:/etc/grafana/provisioning/dashboards:ro
      - ../grafana/flotilla.json:/var/lib/grafana/dashboards/flotilla.json:ro
    ports: ["127.0.0.1:3000:3000"]
    networks: [clients]

networks:
  clients:
    ipam:
      config: [{subnet: 172.28.77.0/24}]
  peers:
    internal: true

volumes:
  node-1:
  node-2:
  node-3:
  prometheus:
