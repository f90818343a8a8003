# Prometheus configuration for three nodes: change the targets. The alert rules and the dashboard
# expect job="flotilla".

global:
  scrape_interval: 15s
  evaluation_interval: 15s
  # Alerts link to their runbook on a live target. If browsers cannot reach the targets, set another
  # address, without a slash at the end:
  # external_labels:
  #   flotilla_runbooks: https://mqtt-admin.example.org/runbooks

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: flotilla
    # Remove these two lines if the admin listener has no certificate.
    scheme: https
    tls_config: {ca_file: flotilla-ca.pem}
    static_configs:
      # Admin listener of each node ([admin] bind).
      - targets: [node-1:9100, node-2:9100, node-3:9100]
    # Alternative for nodes listed in DNS:
    # dns_sd_configs:
    #   - names: [flotilla-nodes.example.org]
    #     type: A
    #     port: 9100

  # Usage by tenant, for bills and the dashboard. It needs a read token of the API.
  # - job_name: flotilla-tenants
  #   metrics_path: /api/v1/metrics/tenants
  #   authorization: {credentials_file: flotilla-read-token}
  #   scheme: https
  #   tls_config: {ca_file: flotilla-ca.pem}
  #   static_configs:
  #     - targets: [node-1:9100, node-2:9100, node-3:9100]
