# promtool test rules daily.test.yml
#
# Tests that span days. Their long interval keeps them quick.
rule_files: [alerts.yml]
evaluation_interval: 4h

tests:
  - name: half of the fleet is off at night, and once fails to return
    interval: 4h
    input_series:
      - series: up{job="flotilla",instance="a"}
        values: 1x9
      - series: flotilla_connections{job="flotilla",instance="a"}
        values: 500 500 1000x3 500x3
      - series: flotilla_clients_missing{job="flotilla",instance="a"}
        values: 0x5 500x3
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 28h
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 36h
        exp_samples:
          - labels: '{alertname="FlotillaConnectionsLost"}'
            value: 1
