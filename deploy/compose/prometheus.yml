# Prometheus for the three nodes of docker-compose.yml.

global:
  scrape_interval: 15s
  evaluation_interval: 15s
  external_labels:
    # Browsers cannot resolve the names of containers. HAProxy gets the pages from a live node.
    flotilla_runbooks: http://127.0.0.1:8404/runbooks

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: flotilla
    static_configs:
      - targets: [node-1:9100, node-2:9100, node-3:9100]
