# promtool test rules alerts.test.yml
#
# Each test lists all alerts that fire at a given time. Unexpected alerts fail the test, too.
rule_files: [alerts.yml]
evaluation_interval: 1m

tests:
  - name: three healthy nodes under load wake nobody
    interval: 1m
    input_series:
      - series: up{job="flotilla",instance="a"}
        values: 1x180
      - series: up{job="flotilla",instance="b"}
        values: 1x180
      - series: up{job="flotilla",instance="c"}
        values: 1x180
      - series: process_start_time_seconds{job="flotilla",instance="a"}
        values: 1000x180
      - series: flotilla_build_info{job="flotilla",instance="a",version="1.0.0"}
        values: 1x180
      - series: flotilla_build_info{job="flotilla",instance="b",version="1.0.0"}
        values: 1x180
      - series: process_open_fds{job="flotilla",instance="a"}
        values: 5000x180
      - series: process_max_fds{job="flotilla",instance="a"}
        values: 100000x180
      - series: flotilla_fences_total{job="flotilla",instance="a"}
        values: 2x180
      - series: flotilla_forwarded_messages_total{job="flotilla",instance="a",direction="out"}
        values: 0+600x180
      - series: flotilla_forwarded_messages_total{job="flotilla",instance="b",direction="in"}
        values: 0+590x180
      - series: flotilla_messages_dropped_total{job="flotilla",instance="a",reason="no_subscribers"}
        values: 0+100x180
      - series: flotilla_messages_dropped_total{job="flotilla",instance="a",reason="expired"}
        values: 0+100x180
      - series: flotilla_messages_dropped_total{job="flotilla",instance="a",reason="queue_full"}
        values: 7x180
      - series: flotilla_subscribe_announcements_total{job="flotilla",instance="a",outcome="failed"}
        values: 1x180
      - series: flotilla_connections{job="flotilla",instance="a"}
        values: 1000x180
      - series: flotilla_connections{job="flotilla",instance="b"}
        values: 1300x180
      - series: flotilla_connections_opened_total{job="flotilla",instance="a"}
        values: 0+20x180
      - series: flotilla_connections_closed_total{job="flotilla",instance="a",reason="io_error"}
        values: 0+10x180
      - series: flotilla_connects_rejected_total{job="flotilla",instance="a",reason="closed"}
        values: 0+1x180
      - series: flotilla_overload_level{job="flotilla",instance="a"}
        values: 1x180
      - series: flotilla_session_takeovers_total{job="flotilla",instance="a"}
        values: 0+5x180
      - series: flotilla_queued_messages{job="flotilla",instance="a"}
        values: 5000+10x180
      - series: flotilla_queues_near_limit{job="flotilla",instance="a"}
        values: 0x180
    promql_expr_test:
      - expr: ALERTS
        eval_time: 3h

  - name: a queue that comes near its limit, and another one that is soon empty again
    interval: 1m
    input_series:
      - series: up{job="flotilla",instance="a"}
        values: 1x60
      - series: flotilla_queues_near_limit{job="flotilla",instance="a"}
        values: 0x5 1x8 0x10 2x40
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 22m
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45m
        exp_samples:
          - labels: '{alertname="FlotillaQueueNearLimit"}'
            value: 1

  - name: a volume that will be full in two days, one that fills slowly, and one with much room left
    interval: 5m
    input_series:
      - series: up{job="flotilla",instance="a"}
        values: 1x150
      # 4 of 10 GB are free, and 10 MB less every five minutes: full after about one more day.
      - series: kubelet_volume_stats_available_bytes{namespace="mqtt",persistentvolumeclaim="data-flotilla-0"}
        values: 4e9-10000000x150
      - series: kubelet_volume_stats_capacity_bytes{namespace="mqtt",persistentvolumeclaim="data-flotilla-0"}
        values: 1e10x150
      # Full in a week.
      - series: kubelet_volume_stats_available_bytes{namespace="mqtt",persistentvolumeclaim="data-flotilla-1"}
        values: 4e9-1000000x150
      - series: kubelet_volume_stats_capacity_bytes{namespace="mqtt",persistentvolumeclaim="data-flotilla-1"}
        values: 1e10x150
      # More than half is free.
      - series: kubelet_volume_stats_available_bytes{namespace="mqtt",persistentvolumeclaim="data-flotilla-2"}
        values: 9e9-10000000x150
      - series: kubelet_volume_stats_capacity_bytes{namespace="mqtt",persistentvolumeclaim="data-flotilla-2"}
        values: 1e10x150
    promql_expr_test:
      - expr: count by (alertname, persistentvolumeclaim) (ALERTS{alertstate="firing"})
        eval_time: 12h
        exp_samples:
          - labels: '{alertname="FlotillaVolumeWillFill",persistentvolumeclaim="data-flotilla-0"}'
            value: 1

  - name: a node that does not answer for two minutes is told, and a blink is not
    interval: 1m
    input_series:
      - series: up{job="flotilla",instance="a"}
        values: 1x20 0x20
      - series: up{job="flotilla",instance="b"}
        values: 1x5 0x1 1x34
      - series: up{job="flotilla",instance="c"}
        values: 1x40
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 10m
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples:
          - labels: '{alertname="FlotillaNodeDown",instance="a"}'
            value: 1
    alert_rule_test:
      - alertname: FlotillaNodeDown
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning, job: flotilla, instance: a}
            exp_annotations:
              summary: Node a does not respond
              description: Prometheus could not scrape it for two minutes. Its clients use the other nodes.
              runbook_url: http://127.0.0.1:9100/runbooks/FlotillaNodeDown.md

  - name: two nodes of three are no majority to do without
    interval: 1m
    input_series:
      - series: up{job="flotilla",namespace="mqtt",release="f",instance="a"}
        values: 1x5 0x20
      - series: up{job="flotilla",namespace="mqtt",release="f",instance="b"}
        values: 1x5 0x20
      - series: up{job="flotilla",namespace="mqtt",release="f",instance="c"}
        values: 1x25
      # Another cluster, which is healthy.
      - series: up{job="flotilla",namespace="mqtt",release="g",instance="d"}
        values: 1x25
    promql_expr_test:
      - expr: count by (alertname, release) (ALERTS{alertstate="firing",alertname="FlotillaNoMajority"})
        eval_time: 10m
        exp_samples:
          - labels: '{alertname="FlotillaNoMajority",release="f"}'
            value: 1

  - name: two pods of three that are gone from the discovery are missed all the same
    interval: 1m
    input_series:
      - series: up{job="flotilla",instance="a"}
        values: 1x60
      - series: up{job="flotilla",instance="b"}
        values: 1x20 stale
      - series: up{job="flotilla",instance="c"}
        values: 1x20 stale
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 15m
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - labels: '{alertname="FlotillaNoMajority"}'
            value: 1

  - name: a cluster that has shrunk from six nodes to three needs two of them
    interval: 1m
    input_series:
      - series: up{job="flotilla",instance="a"}
        values: 1x60
      - series: up{job="flotilla",instance="b"}
        values: 1x40 stale
      - series: up{job="flotilla",instance="c"}
        values: 1x40 stale
      - series: up{job="flotilla",instance="d"}
        values: 1x20 stale
      - series: up{job="flotilla",instance="e"}
        values: 1x20 stale
      - series: up{job="flotilla",instance="f"}
        values: 1x20 stale
      - series: flotilla_cluster_members{job="flotilla",instance="a",state="up"}
        values: 6x15 3x45
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 35m
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 50m
        exp_samples:
          - labels: '{alertname="FlotillaNoMajority"}'
            value: 1

  - name: nothing scraped at all is told
    interval: 1m
    input_series:
      - series: up{job="other"}
        values: 1x20
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - labels: '{alertname="FlotillaAbsent"}'
            value: 1

  - name: three starts in half an hour are too many, one is an upgrade
    interval: 1m
    input_series:
      - series: up{job="flotilla",instance="a"}
        values: 1x60
      - series: process_start_time_seconds{job="flotilla",instance="a"}
        values: 100x10 800x5 1100x5 1400x40
      - series: process_start_time_seconds{job="flotilla",instance="b"}
        values: 100x30 2000x30
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples:
          - labels: '{alertname="FlotillaNodeRestarts",instance="a"}'
            value: 1
      - expr: ALERTS{alertstate="firing"}
        eval_time: 60m

  - name: an upgrade that stops half way is told after an hour
    interval: 1m
    input_series:
      - series: up{job="flotilla",instance="a"}
        values: 1x120
      - series: flotilla_build_info{job="flotilla",instance="a",version="1.0.0"}
        values: 1x120
      - series: flotilla_build_info{job="flotilla",instance="b",version="1.1.0"}
        values: 1x120
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 50m
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 70m
        exp_samples:
          - labels: '{alertname="FlotillaVersionsDiffer"}'
            value: 1

  - name: settings that differ are told after half an hour
    interval: 1m
    input_series:
      - series: up{job="flotilla",instance="a"}
        values: 1x60
      - series: flotilla_cluster_settings_differing{job="flotilla",instance="a"}
        values: 2x60
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 25m
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 35m
        exp_samples:
          - labels: '{alertname="FlotillaSettingsDiffer"}'
            value: 1

  - name: a slow rollout is quiet until it stands still for half an hour
    interval: 1m
    input_series:
      - series: up{job="flotilla",instance="a"}
        values: 1x100
      - series: flotilla_config_difference_age_seconds{job="flotilla",instance="a"}
        values: 0+60x20 0+60x20 0+60x58
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 65m
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 80m
        exp_samples:
          - labels: '{alertname="FlotillaNodesDiffer"}'
            value: 1

  - name: a sick node is named
    interval: 1m
    input_series:
      - series: up{job="flotilla",instance="a"}
        values: 1x20
      - series: flotilla_cluster_member_sick{job="flotilla",instance="a",member="b",symptom="disk"}
        values: 0x4 1x15
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 6m
      - expr: count by (alertname, member, symptom) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples:
          - labels: '{alertname="FlotillaNodeSick",member="b",symptom="disk"}'
            value: 1

  - name: a shard without a leader is told, and an election is not
    interval: 1m
    input_series:
      - series: up{job="flotilla",instance="a"}
        values: 1x20
      - series: flotilla_cluster_shards_without_leader{job="flotilla",instance="a"}
        values: 0 2 0x4 1x12
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 2m
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - labels: '{alertname="FlotillaShardWithoutQuorum"}'
            value: 1

  - name: damage that is not repaired
    interval: 1m
    input_series:
      - series: up{job="flotilla",instance="a"}
        values: 1x20
      - series: flotilla_storage_damage{job="flotilla",instance="a",state="found"}
        values: 1x20
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 3m
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 7m
        exp_samples:
          - labels: '{alertname="FlotillaDataDamaged"}'
            value: 1

  - name: damage that was repaired
    interval: 1m
    input_series:
      - series: up{job="flotilla",instance="a"}
        values: 1x20
      - series: flotilla_storage_damage{job="flotilla",instance="a",state="set_aside"}
        values: 0x4 1x15
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 3m
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - labels: '{alertname="FlotillaDamageRepaired"}'
            value: 1

  - name: a short disk outside Kubernetes
    interval: 1m
    input_series:
      - series: up{job="flotilla",instance="a"}
        values: 1x20
      - series: flotilla_storage_is_short{job="flotilla",instance="a"}
        values: 0x4 1x15
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 3m
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - labels: '{alertname="FlotillaDiskShort"}'
            value: 1

  - name: room that fills, and then is tight
    interval: 1m
    input_series:
      - series: up{job="flotilla",instance="a"}
        values: 1x30
      - series: flotilla_room_left_bytes{job="flotilla",instance="a",resource="disk"}
        values: 3000000-100000x30
      - series: flotilla_room_state{job="flotilla",instance="a",resource="disk"}
        values: 0x9 1x9 2x10
      - series: flotilla_room_refusing{job="flotilla",instance="a"}
        values: 0x19 1x10
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 9m
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 17m
        exp_samples:
          - labels: '{alertname="FlotillaRoomFilling"}'
            value: 1
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 23m
        exp_samples:
          - labels: '{alertname="FlotillaRoomFilling"}'
            value: 1
          - labels: '{alertname="FlotillaRoomRefusing"}'
            value: 1

  - name: no room to lose a node
    interval: 1m
    input_series:
      - series: up{job="flotilla",instance="a"}
        values: 1x20
      - series: flotilla_room_missing_bytes{job="flotilla",instance="a",resource="disk",purpose="node_loss"}
        values: 0x4 5000000x15
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 10m
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 17m
        exp_samples:
          - labels: '{alertname="FlotillaRoomMissing"}'
            value: 1

  - name: few file descriptors left
    interval: 1m
    input_series:
      - series: up{job="flotilla",instance="a"}
        values: 1x20
      - series: process_open_fds{job="flotilla",instance="a"}
        values: 9000x20
      - series: process_max_fds{job="flotilla",instance="a"}
        values: 10000x20
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - labels: '{alertname="FlotillaFilesExhausted"}'
            value: 1

  - name: a node that was cut off says so
    interval: 1m
    input_series:
      - series: up{job="flotilla",instance="a"}
        values: 1x40
      - series: flotilla_fences_total{job="flotilla",instance="a"}
        values: 0x5 1x35
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples:
          - labels: '{alertname="FlotillaNodeFenced",instance="a"}'
            value: 1
      - expr: ALERTS{alertstate="firing"}
        eval_time: 30m

  - name: messages between nodes that do not arrive
    interval: 1m
    input_series:
      - series: up{job="flotilla",instance="a"}
        values: 1x40
      - series: flotilla_forwarded_messages_total{job="flotilla",instance="a",direction="out"}
        values: 0+600x40
      - series: flotilla_forwarded_messages_total{job="flotilla",instance="b",direction="in"}
        values: 0+100x40
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - labels: '{alertname="FlotillaForwardingStalled"}'
            value: 1

  - name: losses by reason are told under their own names
    interval: 1m
    input_series:
      - series: up{job="flotilla",instance="a"}
        values: 1x40
      - series: flotilla_messages_dropped_total{job="flotilla",instance="a",reason="peer_congested"}
        values: 0+60x40
      - series: flotilla_messages_dropped_total{job="flotilla",instance="a",reason="queue_full"}
        values: 0+6x40
      - series: flotilla_messages_dropped_total{job="flotilla",instance="a",reason="qos0_congested"}
        values: 0+1200x40
    promql_expr_test:
      - expr: count by (alertname, reason) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - labels: '{alertname="FlotillaForwardingCongested",reason="peer_congested"}'
            value: 1
          - labels: '{alertname="FlotillaMessagesDropped",reason="queue_full"}'
            value: 1
          - labels: '{alertname="FlotillaSlowConsumers"}'
            value: 1

  - name: subscriptions that other nodes do not confirm
    interval: 1m
    input_series:
      - series: up{job="flotilla",instance="a"}
        values: 1x40
      - series: flotilla_subscribe_announcements_total{job="flotilla",instance="a",outcome="failed"}
        values: 0x5 0+2x35
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - labels: '{alertname="FlotillaSubscriptionsUnanswered"}'
            value: 1

  - name: a login service that does not decide on topics
    interval: 1m
    input_series:
      - series: up{job="flotilla",instance="a"}
        values: 1x40
      - series: flotilla_auth_http_topics_total{job="flotilla",instance="a",result="unavailable"}
        values: 0x5 0+2x35
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - labels: '{alertname="FlotillaTopicChecksFail"}'
            value: 1

  - name: rules deny messages
    interval: 1m
    input_series:
      - series: up{job="flotilla",instance="a"}
        values: 1x40
      - series: flotilla_access_denied_total{job="flotilla",instance="a",action="publish"}
        values: 0x5 0+2x35
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - labels: '{alertname="FlotillaMessagesDenied"}'
            value: 1

  - name: one node with most of the connections
    interval: 1m
    input_series:
      - series: up{job="flotilla",instance="a"}
        values: 1x90
      - series: flotilla_connections{job="flotilla",instance="a"}
        values: 9000x90
      - series: flotilla_connections{job="flotilla",instance="b"}
        values: 500x90
      - series: flotilla_connections{job="flotilla",instance="c"}
        values: 500x90
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 75m
        exp_samples:
          - labels: '{alertname="FlotillaConnectionsUneven"}'
            value: 1

  - name: half of the fleet is lost
    interval: 1m
    input_series:
      - series: up{job="flotilla",instance="a"}
        values: 1x14
      - series: flotilla_connections{job="flotilla",instance="a"}
        values: 1000x4 500x9
      - series: flotilla_clients_missing{job="flotilla",instance="a"}
        values: 0x4 500x9
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 9m
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - labels: '{alertname="FlotillaConnectionsLost"}'
            value: 1

  - name: clients that are refused
    interval: 1m
    input_series:
      - series: up{job="flotilla",instance="a"}
        values: 1x40
      - series: flotilla_connects_rejected_total{job="flotilla",instance="a",reason="connections"}
        values: 0+40x40
      - series: flotilla_connects_rejected_total{job="flotilla",instance="a",reason="timeout"}
        values: 0+20x40
      - series: flotilla_connections_opened_total{job="flotilla",instance="a"}
        values: 0+60x40
      - series: flotilla_proxy_headers_rejected_total{job="flotilla",instance="a",reason="untrusted"}
        values: 0+60x40
    promql_expr_test:
      - expr: count by (alertname, reason) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - labels: '{alertname="FlotillaConnectsRejected"}'
            value: 1
          - labels: '{alertname="FlotillaProxyHeadersRejected",reason="untrusted"}'
            value: 1

  - name: a node short of memory that refuses clients, and one that only slows down publishers
    interval: 1m
    input_series:
      - series: up{job="flotilla",instance="a"}
        values: 1x20
      - series: up{job="flotilla",instance="b"}
        values: 1x20
      - series: flotilla_overload_level{job="flotilla",instance="a"}
        values: 0x5 2x10 0x5
      - series: flotilla_overload_level{job="flotilla",instance="b"}
        values: 0x5 1x15
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 4m
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - labels: '{alertname="FlotillaOverloadShedding",instance="a"}'
            value: 1
      - expr: ALERTS{alertstate="firing"}
        eval_time: 19m

  - name: one attempt with another user's client id passes, and a device that keeps trying fires
    interval: 1m
    input_series:
      - series: up{job="flotilla",instance="a"}
        values: 1x70
      - series: flotilla_connects_rejected_total{job="flotilla",instance="a",reason="other_user"}
        values: 0x5 1x30 2+1x35
    promql_expr_test:
      - expr: count by (alertname) (count_over_time(ALERTS{alertstate="firing"}[35m]))
        eval_time: 35m
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 65m
        exp_samples:
          - labels: '{alertname="FlotillaClientIdsTaken"}'
            value: 1

  - name: two devices with one client id, on two nodes
    interval: 1m
    input_series:
      - series: up{job="flotilla",instance="a"}
        values: 1x60
      - series: flotilla_session_takeovers_total{job="flotilla",instance="a"}
        values: 0x60
      - series: flotilla_session_kicks_total{job="flotilla",instance="a"}
        values: 0+120x60
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 50m
        exp_samples:
          - labels: '{alertname="FlotillaClientIdsCollide"}'
            value: 1

  - name: a backlog that only grows
    interval: 1m
    input_series:
      - series: up{job="flotilla",instance="a"}
        values: 1x120
      - series: flotilla_queued_messages{job="flotilla",instance="a"}
        values: 150000+100x120
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 100m
        exp_samples:
          - labels: '{alertname="FlotillaBacklogGrows"}'
            value: 1

  - name: a node that was drained and forgotten is told, and one that comes back in time is not
    interval: 1m
    input_series:
      - series: up{job="flotilla",instance="a"}
        values: 1x120
      - series: flotilla_draining{job="flotilla",instance="a"}
        values: 0x10 1x110
      - series: flotilla_draining{job="flotilla",instance="b"}
        values: 0x10 1x20 0x90
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 35m
        exp_samples: []
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 50m
        exp_samples:
          - labels: '{alertname="FlotillaDrainStuck",instance="a"}'
            value: 1

  - name: files that a node could not read again, and a certificate that ends soon
    interval: 1m
    input_series:
      - series: up{job="flotilla",instance="a"}
        values: 1x120
      - series: flotilla_config_last_reload_successful{job="flotilla",instance="a"}
        values: 1x60 0x60
      - series: flotilla_config_last_reload_successful{job="flotilla",instance="b"}
        values: 1x60 0x3 1x57
      - series: flotilla_certificate_status{job="flotilla",instance="a",listener="mqtts",kind="revocation_list"}
        values: 1x120
      - series: flotilla_certificate_status{job="flotilla",instance="a",listener="peers",kind="authority"}
        values: 0x120
      - series: flotilla_certificate_status{job="flotilla",instance="a",listener="peers",kind="certificate"}
        values: 1x95 2x24
    promql_expr_test:
      - expr: count by (alertname, instance, listener) (ALERTS{alertstate="firing"})
        eval_time: 100m
        exp_samples:
          - labels: '{alertname="FlotillaConfigReloadFailed",instance="a"}'
            value: 1
          - labels: '{alertname="FlotillaCertificateExpiresSoon",instance="a",listener="mqtts"}'
            value: 1
          - labels: '{alertname="FlotillaCertificateUnusable",instance="a",listener="peers"}'
            value: 1

  - name: what Kubernetes and cert-manager tell
    interval: 1m
    input_series:
      - series: up{job="flotilla",instance="a"}
        values: 1x120
      - series: kubelet_volume_stats_available_bytes{namespace="mqtt",persistentvolumeclaim="data-flotilla-0"}
        values: 1e9x120
      - series: kubelet_volume_stats_capacity_bytes{namespace="mqtt",persistentvolumeclaim="data-flotilla-0"}
        values: 1e10x120
      - series: kubelet_volume_stats_available_bytes{namespace="mqtt",persistentvolumeclaim="data-database-0"}
        values: 1x120
      - series: kubelet_volume_stats_capacity_bytes{namespace="mqtt",persistentvolumeclaim="data-database-0"}
        values: 1e10x120
      - series: container_memory_working_set_bytes{namespace="mqtt",pod="flotilla-1",container="flotilla"}
        values: 1.95e9x120
      - series: kube_pod_container_resource_limits{namespace="mqtt",pod="flotilla-1",container="flotilla",resource="memory"}
        values: 2e9x120
      - series: kube_statefulset_replicas{namespace="mqtt",statefulset="flotilla"}
        values: 3x120
      - series: kube_statefulset_status_replicas_ready{namespace="mqtt",statefulset="flotilla"}
        values: 2x120
      - series: kube_statefulset_replicas{namespace="mqtt",statefulset="other"}
        values: 3x120
      - series: kube_statefulset_status_replicas_ready{namespace="mqtt",statefulset="other"}
        values: 0x120
      - series: certmanager_certificate_expiration_timestamp_seconds{namespace="mqtt",name="flotilla-mqtts-tls"}
        values: 500000x120
      - series: certmanager_certificate_expiration_timestamp_seconds{namespace="mqtt",name="flotilla-cluster-tls"}
        values: 9000000x120
    promql_expr_test:
      - expr: count by (alertname, persistentvolumeclaim, pod, statefulset, name) (ALERTS{alertstate="firing"})
        eval_time: 100m
        exp_samples:
          - labels: '{alertname="FlotillaVolumeFills",persistentvolumeclaim="data-flotilla-0"}'
            value: 1
          - labels: '{alertname="FlotillaMemoryHigh",pod="flotilla-1"}'
            value: 1
          - labels: '{alertname="FlotillaNotReady",statefulset="flotilla"}'
            value: 1
          - labels: '{alertname="FlotillaCertificateExpires",name="flotilla-mqtts-tls"}'
            value: 1

  - name: a node that has not learnt of a new member
    interval: 1m
    input_series:
      - series: up{job="flotilla",instance="a"}
        values: 1x30
      - series: up{job="flotilla",instance="b"}
        values: 1x30
      - series: flotilla_cluster_members{job="flotilla",instance="a",state="up"}
        values: 3x8 4x22
      - series: flotilla_cluster_members{job="flotilla",instance="a",state="down"}
        values: 0x30
      - series: flotilla_cluster_members{job="flotilla",instance="b",state="up"}
        values: 2x30
      - series: flotilla_cluster_members{job="flotilla",instance="b",state="down"}
        values: 1x30
    promql_expr_test:
      - expr: ALERTS
        eval_time: 8m
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - labels: '{alertname="FlotillaMembersMismatch"}'
            value: 1

  - name: two clusters under one name
    interval: 1m
    input_series:
      - series: up{job="flotilla",instance="a"}
        values: 1x10
      - series: flotilla_cluster_info{job="flotilla",instance="a",cluster_id="one"}
        values: 1x10
      - series: flotilla_cluster_info{job="flotilla",instance="b",cluster_id="one"}
        values: 1x10
      - series: flotilla_cluster_info{job="flotilla",instance="c",cluster_id="two"}
        values: _x4 1x6
    promql_expr_test:
      - expr: ALERTS
        eval_time: 3m
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - labels: '{alertname="FlotillaSplitViews"}'
            value: 1

  - name: a link that is cut between two nodes that live
    interval: 1m
    input_series:
      - series: up{job="flotilla",instance="a"}
        values: 1x30
      - series: up{job="flotilla",instance="b"}
        values: 1x30
      - series: flotilla_cluster_peer_connected{job="flotilla",instance="a",peer="b"}
        values: 1x5 0x25
      - series: flotilla_cluster_peer_connected{job="flotilla",instance="a",peer="c"}
        values: 1x30
    promql_expr_test:
      - expr: count by (alertname, peer) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - labels: '{alertname="FlotillaPeerLinkDown",peer="b"}'
            value: 1

  - name: the clock of one node is an hour behind, that of another a moment ahead
    interval: 1m
    input_series:
      - series: up{job="flotilla",instance="a"}
        values: 1x30
      - series: flotilla_cluster_peer_clock_skew_seconds{job="flotilla",instance="a",peer="b"}
        values: 0x5 -3600x25
      - series: flotilla_cluster_peer_clock_skew_seconds{job="flotilla",instance="c",peer="b"}
        values: 0x5 -3600x25
      - series: flotilla_cluster_peer_clock_skew_seconds{job="flotilla",instance="a",peer="c"}
        values: 0.3x30
    promql_expr_test:
      - expr: count by (alertname, peer) (ALERTS{alertstate="firing"})
        eval_time: 5m
      - expr: count by (alertname, peer) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - labels: '{alertname="FlotillaClockSkew",peer="b"}'
            value: 1

  - name: corrected clocks and ending client certificates are reported
    interval: 1m
    input_series:
      - series: up{job="flotilla",instance="a"}
        values: 1x30
      - series: flotilla_cluster_dates_set_back_seconds{job="flotilla",instance="a"}
        values: 0x5 31536000x25
      - series: flotilla_client_certificates_expiring{job="flotilla",instance="a"}
        values: 0x5 10x25
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 5m
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - labels: '{alertname="FlotillaDatesSetBack"}'
            value: 1
          - labels: '{alertname="FlotillaClientCertificatesExpire"}'
            value: 1

  - name: an overdue backup and a cluster that stays closed are reported
    interval: 1m
    input_series:
      - series: up{job="flotilla",instance="a"}
        values: 1x30
      - series: flotilla_cluster_has_quorum{job="flotilla",instance="a"}
        values: 1x30
      - series: flotilla_backup_overdue_seconds{job="flotilla",instance="a"}
        values: 0x10 60+60x20
      - series: flotilla_integrations_paused_in_copy{job="flotilla",instance="a"}
        values: 2x30
      - series: flotilla_cluster_awaits_restore{job="flotilla",instance="a"}
        values: 1x30
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 10m
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - labels: '{alertname="FlotillaBackupOverdue"}'
            value: 1
          - labels: '{alertname="FlotillaAwaitsRestore"}'
            value: 1
          - labels: '{alertname="FlotillaCopyPaused"}'
            value: 1

  - name: a link to a node that is down is no matter of the link
    interval: 1m
    input_series:
      - series: up{job="flotilla",instance="a"}
        values: 1x30
      - series: up{job="flotilla",instance="b"}
        values: 1x30
      - series: up{job="flotilla",instance="c"}
        values: 1x5 0x25
      - series: flotilla_cluster_peer_connected{job="flotilla",instance="a",peer="c"}
        values: 1x5 0x25
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - labels: '{alertname="FlotillaNodeDown"}'
            value: 1

  - name: a scanner wakes nobody, but known clients that are locked out do
    interval: 1m
    input_series:
      - series: up{job="flotilla",instance="a"}
        values: 1x40
      - series: flotilla_logins_total{job="flotilla",instance="a",result="accepted"}
        values: 0+6x40
      - series: flotilla_logins_total{job="flotilla",instance="a",result="refused"}
        values: 0+300x40
      - series: flotilla_connections_opened_total{job="flotilla",instance="a"}
        values: 0+6x40
      - series: flotilla_connects_rejected_total{job="flotilla",instance="a",reason="credentials"}
        values: 0+300x40
      - series: flotilla_clients_locked_out{job="flotilla",instance="a"}
        values: 0x20 60x20
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 24m
        exp_samples:
          - labels: '{alertname="FlotillaLoginsRefused"}'
            value: 1

  - name: a restart locks fleets out, but a scanner beside a sleeping fleet wakes nobody
    interval: 1m
    input_series:
      - series: process_start_time_seconds{job="flotilla",release="steady"}
        values: 0x50 3030x15
      - series: flotilla_connections{job="flotilla",release="steady"}
        values: 30x50 0x15
      - series: flotilla_logins_total{job="flotilla",release="steady",result="accepted"}
        values: 30x50 0x15
      - series: flotilla_logins_total{job="flotilla",release="steady",result="refused"}
        values: 0x50 0+30x15
      - series: process_start_time_seconds{job="flotilla",release="brief"}
        values: 0x50 3030x15
      - series: flotilla_connections{job="flotilla",release="brief"}
        values: 0x66
      - series: flotilla_logins_total{job="flotilla",release="brief",result="accepted"}
        values: 0+60x50 0x15
      - series: flotilla_logins_total{job="flotilla",release="brief",result="refused"}
        values: 0x50 0+60x15
      - series: process_start_time_seconds{job="flotilla",release="asleep"}
        values: 0x50 3030x15
      - series: flotilla_connections{job="flotilla",release="asleep"}
        values: 0x20 30x3 0x41
      - series: flotilla_logins_total{job="flotilla",release="asleep",result="accepted"}
        values: 0x20 30x29 0x15
      - series: flotilla_logins_total{job="flotilla",release="asleep",result="refused"}
        values: 0+300x50 0+300x15
      - series: process_start_time_seconds{job="flotilla",release="back"}
        values: 0x50 3030x15
      - series: flotilla_connections{job="flotilla",release="back"}
        values: 30x50 0 30x14
      - series: flotilla_logins_total{job="flotilla",release="back",result="accepted"}
        values: 30x50 0 30x14
      - series: flotilla_logins_total{job="flotilla",release="back",result="refused"}
        values: 0x50 0+300x15
    promql_expr_test:
      - expr: count by (release) (count_over_time(ALERTS{alertname="FlotillaLoginsRefused",alertstate="firing"}[1h]))
        eval_time: 62m
        exp_samples:
          - labels: '{release="steady"}'
            value: 1
          - labels: '{release="brief"}'
            value: 1

  - name: a subscriber hangs
    interval: 1m
    input_series:
      - series: up{job="flotilla",instance="a"}
        values: 1x40
      - series: flotilla_subscribers_stalled{job="flotilla",instance="a"}
        values: 0x5 1x35
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 8m
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - labels: '{alertname="FlotillaSubscribersStalled"}'
            value: 1

  - name: one message has a control character
    interval: 1m
    input_series:
      - series: up{job="flotilla",instance="a"}
        values: 1x40
      - series: flotilla_control_characters_total{job="flotilla",instance="a"}
        values: 0x5 1x35
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - labels: '{alertname="FlotillaControlCharacters"}'
            value: 1
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m

  - name: one large loss fires, and ends by itself
    interval: 1m
    input_series:
      - series: up{job="flotilla",instance="a"}
        values: 1x40
      - series: flotilla_messages_dropped_total{job="flotilla",instance="a",reason="session_ended"}
        values: 0x5 5000x35
      - series: flotilla_messages_dropped_total{job="flotilla",instance="a",reason="peer_congested"}
        values: 0x5 5000x35
      - series: flotilla_messages_dropped_total{job="flotilla",instance="a",reason="qos0_congested"}
        values: 0x5 5000x35
      - series: flotilla_auth_http_topics_total{job="flotilla",instance="a",result="unavailable"}
        values: 0x5 5000x35
      - series: flotilla_access_denied_total{job="flotilla",instance="a",action="publish"}
        values: 0x5 5000x35
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 17m
        exp_samples:
          - labels: '{alertname="FlotillaMessagesDropped"}'
            value: 1
          - labels: '{alertname="FlotillaForwardingCongested"}'
            value: 1
          - labels: '{alertname="FlotillaSlowConsumers"}'
            value: 1
          - labels: '{alertname="FlotillaTopicChecksFail"}'
            value: 1
          - labels: '{alertname="FlotillaMessagesDenied"}'
            value: 1
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 40m

  - name: acknowledgements that take seconds
    interval: 1m
    input_series:
      - series: up{job="flotilla",instance="a"}
        values: 1x40
      - series: flotilla_publish_ack_duration_seconds_bucket{job="flotilla",instance="a",le="0.01"}
        values: 0+600x15 9000x25
      - series: flotilla_publish_ack_duration_seconds_bucket{job="flotilla",instance="a",le="2.5"}
        values: 0+600x40
      - series: flotilla_publish_ack_duration_seconds_bucket{job="flotilla",instance="a",le="+Inf"}
        values: 0+600x40
      - series: flotilla_publish_ack_duration_seconds_count{job="flotilla",instance="a"}
        values: 0+600x40
    promql_expr_test:
      - expr: ALERTS
        eval_time: 14m
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 35m
        exp_samples:
          - labels: '{alertname="FlotillaPublishAckSlow"}'
            value: 1

  - name: a disk that takes half a second for a sync
    interval: 1m
    input_series:
      - series: up{job="flotilla",instance="a"}
        values: 1x40
      - series: flotilla_storage_sync_duration_seconds_bucket{job="flotilla",instance="a",le="0.01"}
        values: 0+600x15 9000x25
      - series: flotilla_storage_sync_duration_seconds_bucket{job="flotilla",instance="a",le="0.5"}
        values: 0+600x40
      - series: flotilla_storage_sync_duration_seconds_bucket{job="flotilla",instance="a",le="+Inf"}
        values: 0+600x40
      - series: flotilla_storage_sync_duration_seconds_count{job="flotilla",instance="a"}
        values: 0+600x40
    promql_expr_test:
      - expr: ALERTS
        eval_time: 14m
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 35m
        exp_samples:
          - labels: '{alertname="FlotillaSyncSlow"}'
            value: 1

  - name: a node tells the time until its streams lose messages, and a full one keeps firing
    interval: 1m
    input_series:
      - series: up{job="flotilla",instance="a"}
        values: 1x60
      - series: flotilla_stream_disk_limit_bytes{job="flotilla",instance="a"}
        values: 12000000x60
      - series: flotilla_stream_disk_used_bytes{job="flotilla",instance="a"}
        values: 0+60000x60
      - series: flotilla_stream_disk_limit_bytes{job="flotilla",instance="full"}
        values: 12000000x60
      - series: flotilla_stream_disk_used_bytes{job="flotilla",instance="full"}
        values: _x30 11900000x30
      - series: flotilla_stream_disk_limit_bytes{job="flotilla",instance="slow"}
        values: 12000000x60
      - series: flotilla_stream_disk_used_bytes{job="flotilla",instance="slow"}
        values: 0+6000x60
      - series: flotilla_stream_disk_limit_bytes{job="flotilla",instance="shrinking"}
        values: 12000000x60
      - series: flotilla_stream_disk_used_bytes{job="flotilla",instance="shrinking"}
        values: 11000000-6000x60
    promql_expr_test:
      - expr: count by (alertname, instance, stream) (ALERTS{alertstate="firing"})
        eval_time: 4m
      - expr: count by (alertname, instance, stream) (ALERTS{alertstate="firing"})
        eval_time: 60m
        exp_samples:
          - labels: '{alertname="FlotillaStreamSpaceRunsOut",instance="a"}'
            value: 1
          - labels: '{alertname="FlotillaStreamSpaceRunsOut",instance="full"}'
            value: 1
    alert_rule_test:
      - alertname: FlotillaStreamSpaceRunsOut
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: flotilla, instance: a}
            exp_annotations:
              summary: Streams and groups on a run out of space in 2h 50m 0s
              description: At queues.disk_bytes_max, the largest ones lose messages. The forecast uses the last 15 minutes.
              runbook_url: http://127.0.0.1:9100/runbooks/FlotillaStreamSpaceRunsOut.md

  - name: a group tells the time to its limit, also after a leader has moved
    interval: 1m
    input_series:
      - series: up{job="flotilla",instance="a"}
        values: 1x40
      - series: flotilla_stream_limit_bytes{job="flotilla",instance="a",stream="$share/workers/jobs",kind="group",partition="0"}
        values: 12000000x14 stale
      - series: flotilla_stream_backlog_bytes{job="flotilla",instance="a",stream="$share/workers/jobs",kind="group",partition="0"}
        values: 0+60000x14 stale
      - series: flotilla_stream_limit_bytes{job="flotilla",instance="b",stream="$share/workers/jobs",kind="group",partition="0"}
        values: _x15 12000000x25
      - series: flotilla_stream_backlog_bytes{job="flotilla",instance="b",stream="$share/workers/jobs",kind="group",partition="0"}
        values: _x15 900000+60000x25
      - series: flotilla_stream_limit_bytes{job="flotilla",instance="a",stream="$share/workers/jobs",kind="group",partition="1"}
        values: 12000000x40
      - series: flotilla_stream_backlog_bytes{job="flotilla",instance="a",stream="$share/workers/jobs",kind="group",partition="1"}
        values: 0+40000x40
      # This group is full of finished messages, and its members keep up.
      - series: flotilla_stream_limit_bytes{job="flotilla",instance="a",stream="$share/keeps/jobs",kind="group",partition="0"}
        values: 12000000x40
      - series: flotilla_stream_stored_bytes{job="flotilla",instance="a",stream="$share/keeps/jobs",kind="group",partition="0"}
        values: 11900000x40
      - series: flotilla_stream_backlog_bytes{job="flotilla",instance="a",stream="$share/keeps/jobs",kind="group",partition="0"}
        values: 500x40
      # This one has no limit.
      - series: flotilla_stream_backlog_bytes{job="flotilla",instance="a",stream="$share/free/jobs",kind="group",partition="0"}
        values: 0+60000x40
    promql_expr_test:
      - expr: count by (alertname, instance, stream) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - labels: '{alertname="FlotillaStreamNearLimit",stream="$share/workers/jobs"}'
            value: 1
    alert_rule_test:
      - alertname: FlotillaStreamNearLimit
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, stream: $share/workers/jobs}
            exp_annotations:
              summary: $share/workers/jobs reaches its size limit in 3h 28m 0s
              description: At its bytes_max, it loses messages. The forecast uses the last 15 minutes.
              runbook_url: http://127.0.0.1:9100/runbooks/FlotillaStreamNearLimit.md

  - name: a stream warns before it is full for the first time, and not while it stays full
    interval: 1m
    input_series:
      - series: up{job="flotilla",instance="a"}
        values: 1x120
      - series: flotilla_stream_limit_bytes{job="flotilla",instance="a",stream="archive",kind="stream",partition="0"}
        values: 12000000x120
      - series: flotilla_stream_stored_bytes{job="flotilla",instance="a",stream="archive",kind="stream",partition="0"}
        values: 9600000+60000x39 11900000x80
    promql_expr_test:
      - expr: count by (alertname, instance, stream) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - labels: '{alertname="FlotillaStreamNearLimit",stream="archive"}'
            value: 1
      - expr: count by (alertname, instance, stream) (ALERTS{alertstate="firing"})
        eval_time: 65m
      - expr: count by (alertname, instance, stream) (ALERTS{alertstate="firing"})
        eval_time: 120m

  - name: a failed declaration counts once, until it succeeds
    interval: 1m
    input_series:
      - series: flotilla_integration_undeclared{job="flotilla",instance="a",integration="hook"}
        values: 0x4 1x10 0x10
      - series: flotilla_integration_undeclared{job="flotilla",instance="b",integration="hook"}
        values: 0x4 1x10 0x10
      - series: flotilla_config_streams_undeclared{job="flotilla",instance="a"}
        values: 0x9 2x5 0x10
    promql_expr_test:
      - expr: count(ALERTS{alertname="FlotillaDeclarationFailed",alertstate="firing"})
        eval_time: 9m
        exp_samples:
          - {labels: "{}", value: 1}
      - expr: count(ALERTS{alertname="FlotillaDeclarationFailed",alertstate="firing"})
        eval_time: 14m
        exp_samples:
          - {labels: "{}", value: 2}
    alert_rule_test:
      - alertname: FlotillaDeclarationFailed
        eval_time: 18m

  - name: throttling is reported if it lasts
    interval: 1m
    input_series:
      - series: flotilla_rate_limited_total{job="flotilla",instance="a",kind="messages"}
        values: 0+5x20 100x20
      - series: flotilla_rate_limited_total{job="flotilla",instance="a",kind="connects"}
        values: 0+5x40
    promql_expr_test:
      - expr: count(ALERTS{alertname="FlotillaClientsThrottled",alertstate="firing"})
        eval_time: 19m
        exp_samples:
          - {labels: "{}", value: 1}
    alert_rule_test:
      - alertname: FlotillaClientsThrottled
        eval_time: 10m
      - alertname: FlotillaClientsThrottled
        eval_time: 30m

  - name: groups without a backlog count once, although every node reports them
    interval: 1m
    input_series:
      - series: up{job="flotilla",instance="a"}
        values: 1x30
      - series: flotilla_stream_groups_without_backlog{job="flotilla",instance="a"}
        values: 0x4 3x10 0x10
      - series: flotilla_stream_groups_without_backlog{job="flotilla",instance="b"}
        values: 0x4 3x10 0x10
    promql_expr_test:
      - expr: count(ALERTS{alertname="FlotillaGroupWithoutBacklog",alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - {labels: "{}", value: 1}
    alert_rule_test:
      - alertname: FlotillaGroupWithoutBacklog
        eval_time: 8m
      - alertname: FlotillaGroupWithoutBacklog
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: 3 groups have no backlog
              description: The cluster or their tenant has too many streams and groups. Their messages wait in the members' sessions, and end with them.
              runbook_url: http://127.0.0.1:9100/runbooks/FlotillaGroupWithoutBacklog.md
      - alertname: FlotillaGroupWithoutBacklog
        eval_time: 18m

  - name: dead letters count once while a leader moves, and until they are requeued
    interval: 1m
    input_series:
      - series: up{job="flotilla",instance="a"}
        values: 1x30
      - series: flotilla_stream_dead_letters{job="flotilla",instance="a",stream="$share/workers/jobs",kind="group",partition="0"}
        values: 0x4 2x6 stale
      - series: flotilla_stream_dead_letters{job="flotilla",instance="b",stream="$share/workers/jobs",kind="group",partition="0"}
        values: _x12 2x7 0x10
      - series: flotilla_stream_dead_letters{job="flotilla",instance="a",stream="$share/workers/jobs",kind="group",partition="1"}
        values: 0x4 1x14 0x10
    promql_expr_test:
      - expr: count by (alertname, instance, stream) (ALERTS{alertstate="firing"})
        eval_time: 9m
      - expr: count by (alertname, instance, stream) (ALERTS{alertstate="firing"})
        eval_time: 13m
        exp_samples:
          - labels: '{alertname="FlotillaDeadLetters",stream="$share/workers/jobs"}'
            value: 1
      - expr: count by (alertname, instance, stream) (ALERTS{alertstate="firing"})
        eval_time: 22m
    alert_rule_test:
      - alertname: FlotillaDeadLetters
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, stream: $share/workers/jobs}
            exp_annotations:
              summary: $share/workers/jobs has 3 dead letters
              description: Their delivery has failed too often, or an integration's target has rejected them. They wait until an operator requeues or discards them.
              runbook_url: http://127.0.0.1:9100/runbooks/FlotillaDeadLetters.md

  - name: an old message is a problem in a group, and not in a stream
    interval: 1m
    input_series:
      - series: up{job="flotilla",instance="a"}
        values: 1x30
      - series: flotilla_stream_oldest_message_age_seconds{job="flotilla",instance="a",stream="$share/workers/jobs",kind="group",partition="0"}
        values: 0+60x30
      - series: flotilla_stream_oldest_message_age_seconds{job="flotilla",instance="a",stream="$share/workers/jobs",kind="group",partition="1"}
        values: 5x30
      - series: flotilla_stream_oldest_message_age_seconds{job="flotilla",instance="a",stream="archive",kind="stream",partition="0"}
        values: 86400x30
    promql_expr_test:
      - expr: count by (alertname, instance, stream) (ALERTS{alertstate="firing"})
        eval_time: 20m
      - expr: count by (alertname, instance, stream) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples:
          - labels: '{alertname="FlotillaBacklogOld",stream="$share/workers/jobs"}'
            value: 1
    alert_rule_test:
      - alertname: FlotillaBacklogOld
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning, stream: $share/workers/jobs}
            exp_annotations:
              summary: A message has waited in $share/workers/jobs for 25m 0s
              description: The members of the group are absent, too slow, or do not acknowledge. An integration is failing, paused or too slow.
              runbook_url: http://127.0.0.1:9100/runbooks/FlotillaBacklogOld.md

  - name: a blocked integration is one alert, also while another node takes over its report
    interval: 1m
    input_series:
      - series: up{job="flotilla",instance="a"}
        values: 1x60
      - series: flotilla_integration_state{job="flotilla",instance="a",integration="history",state="blocked"}
        values: 0x4 1x5 stale
      - series: flotilla_integration_state{job="flotilla",instance="b",integration="history",state="blocked"}
        values: _x12 1x17 0x10
      - series: flotilla_integration_state{job="flotilla",instance="a",integration="brief",state="blocked"}
        values: 0x4 1x1 0x30
      - series: flotilla_integration_state{job="flotilla",instance="a",integration="resting",state="paused"}
        values: 1x60
    promql_expr_test:
      - expr: count by (alertname, instance, integration, cause) (ALERTS{alertstate="firing"})
        eval_time: 7m
      - expr: count by (alertname, instance, integration, cause) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - labels: '{alertname="FlotillaIntegrationBlocked",integration="history"}'
            value: 1
      - expr: count by (alertname, instance, integration, cause) (ALERTS{alertstate="firing"})
        eval_time: 11m
        exp_samples:
          - labels: '{alertname="FlotillaIntegrationBlocked",integration="history"}'
            value: 1
      - expr: count by (alertname, instance, integration, cause) (ALERTS{alertstate="firing"})
        eval_time: 13m
        exp_samples:
          - labels: '{alertname="FlotillaIntegrationBlocked",integration="history"}'
            value: 1
      - expr: count by (alertname, instance, integration, cause) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples:
          - labels: '{alertname="FlotillaIntegrationBlocked",integration="history"}'
            value: 1
      - expr: count by (alertname, instance, integration, cause) (ALERTS{alertstate="firing"})
        eval_time: 31m
    alert_rule_test:
      - alertname: FlotillaIntegrationBlocked
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: critical, integration: history}
            exp_annotations:
              summary: Integration history is blocked
              description: Its credentials, address, table or topic are wrong. It keeps its backlog. `flotilla ctl integrations` shows the error.
              runbook_url: http://127.0.0.1:9100/runbooks/FlotillaIntegrationBlocked.md

  - name: an integration retries for long, or alternates between retrying and blocked
    interval: 1m
    input_series:
      - series: up{job="flotilla",instance="a"}
        values: 1x60
      - series: flotilla_integration_state{job="flotilla",instance="a",integration="hook",state="retrying"}
        values: 1x7 stale
      - series: flotilla_integration_state{job="flotilla",instance="b",integration="hook",state="retrying"}
        values: _x9 1x10 0x10
      - series: flotilla_integration_state{job="flotilla",instance="a",integration="brief",state="retrying"}
        values: 1x10 0x20
      - series: flotilla_integration_state{job="flotilla",instance="a",integration="mixed",state="retrying"}
        values: 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 0x10
      - series: flotilla_integration_state{job="flotilla",instance="a",integration="mixed",state="blocked"}
        values: 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0x10
    promql_expr_test:
      - expr: count by (alertname, instance, integration, cause) (ALERTS{alertstate="firing"})
        eval_time: 14m
      - expr: count by (alertname, instance, integration, cause) (ALERTS{alertstate="firing"})
        eval_time: 16m
        exp_samples:
          - labels: '{alertname="FlotillaIntegrationRetrying",integration="hook"}'
            value: 1
          - labels: '{alertname="FlotillaIntegrationRetrying",integration="mixed"}'
            value: 1
      - expr: count by (alertname, instance, integration, cause) (ALERTS{alertstate="firing"})
        eval_time: 22m

  - name: an integration without an entry alerts until it is deleted
    interval: 1m
    input_series:
      - series: up{job="flotilla",instance="a"}
        values: 1x60
      - series: flotilla_integration_state{job="flotilla",instance="a",integration="old",state="unconfigured"}
        values: 0x4 1x20 stale
    promql_expr_test:
      - expr: count by (alertname, instance, integration, cause) (ALERTS{alertstate="firing"})
        eval_time: 19m
      - expr: count by (alertname, instance, integration, cause) (ALERTS{alertstate="firing"})
        eval_time: 21m
        exp_samples:
          - labels: '{alertname="FlotillaIntegrationUnconfigured",integration="old"}'
            value: 1
      - expr: count by (alertname, instance, integration, cause) (ALERTS{alertstate="firing"})
        eval_time: 29m

  - name: entries of an integration differ for longer than a rollout
    interval: 1m
    input_series:
      - series: up{job="flotilla",instance="a"}
        values: 1x60
      - series: flotilla_integration_differing_nodes{job="flotilla",instance="a",integration="centre"}
        values: 1x14 stale
      - series: flotilla_integration_differing_nodes{job="flotilla",instance="b",integration="centre"}
        values: _x16 2x20 0x10
      - series: flotilla_integration_differing_nodes{job="flotilla",instance="a",integration="rolled"}
        values: 2x10 1x10 0x30
    promql_expr_test:
      - expr: count by (alertname, instance, integration, cause) (ALERTS{alertstate="firing"})
        eval_time: 29m
      - expr: count by (alertname, instance, integration, cause) (ALERTS{alertstate="firing"})
        eval_time: 31m
        exp_samples:
          - labels: '{alertname="FlotillaIntegrationEntriesDiffer",integration="centre"}'
            value: 1
      - expr: count by (alertname, instance, integration, cause) (ALERTS{alertstate="firing"})
        eval_time: 40m

  - name: a bridge loses its remote session, or messages that this broker refuses
    interval: 1m
    input_series:
      - series: up{job="flotilla",instance="a"}
        values: 1x60
      - series: flotilla_integration_sessions_lost_total{job="flotilla",instance="a",integration="centre"}
        values: 3x30
      - series: flotilla_integration_sessions_lost_total{job="flotilla",instance="b",integration="centre"}
        values: 0x4 1x25
      - series: flotilla_integration_messages_total{job="flotilla",instance="a",integration="centre",result="refused"}
        values: 0x9 7x20
      - series: flotilla_integration_messages_total{job="flotilla",instance="a",integration="commands",result="lost"}
        values: 0x9 80x20
      - series: flotilla_integration_messages_total{job="flotilla",instance="new",integration="orders",result="lost"}
        values: _x10 80x20
      - series: flotilla_integration_messages_total{job="flotilla",instance="a",integration="hook",result="rejected"}
        values: 0+5x30
    promql_expr_test:
      - expr: count by (alertname, instance, integration, cause) (ALERTS{alertstate="firing"})
        eval_time: 4m
      - expr: count by (alertname, instance, integration, cause) (ALERTS{alertstate="firing"})
        eval_time: 7m
        exp_samples:
          - labels: '{alertname="FlotillaBridgeLostMessages",integration="centre",cause="session_lost"}'
            value: 1
      - expr: count by (alertname, instance, integration, cause) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - labels: '{alertname="FlotillaBridgeLostMessages",integration="centre",cause="session_lost"}'
            value: 1
          - labels: '{alertname="FlotillaBridgeLostMessages",integration="centre",cause="refused"}'
            value: 1
          - labels: '{alertname="FlotillaBridgeLostMessages",integration="commands",cause="retention"}'
            value: 1
          - labels: '{alertname="FlotillaBridgeLostMessages",integration="orders",cause="retention"}'
            value: 1
      - expr: count by (alertname, instance, integration, cause) (ALERTS{alertstate="firing"})
        eval_time: 22m
    alert_rule_test:
      - alertname: FlotillaBridgeLostMessages
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: warning, integration: centre, cause: session_lost}
            exp_annotations:
              summary: "Integration centre has lost incoming messages: session_lost"
              description: With `session_lost`, the remote broker forgot its session. With `refused`, this broker did not accept them. With `retention`, Kafka deleted them unread.
              runbook_url: http://127.0.0.1:9100/runbooks/FlotillaBridgeLostMessages.md

  - name: the runbook of a dead node comes from a live node, also after all targets are gone
    interval: 1m
    input_series:
      - series: up{job="flotilla",instance="a:9100"}
        values: 1x5 0x5
      - series: up{job="flotilla",instance="b:9100"}
        values: 1x10
    alert_rule_test:
      - alertname: FlotillaNodeDown
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, job: flotilla, instance: "a:9100"}
            exp_annotations:
              summary: Node a:9100 does not respond
              description: Prometheus could not scrape it for two minutes. Its clients use the other nodes.
              runbook_url: http://b:9100/runbooks/FlotillaNodeDown.md
      - alertname: FlotillaAbsent
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: critical, job: flotilla}
            exp_annotations:
              summary: Prometheus has no Flotilla targets
              description: Nothing is scraped with job="flotilla", so no other alert can fire.
              runbook_url: http://b:9100/runbooks/FlotillaAbsent.md

  - name: an external label sets the address of the runbooks
    interval: 1m
    external_labels: {flotilla_runbooks: "https://wiki.example.org/mqtt"}
    input_series:
      - series: up{job="flotilla",instance="a:9100"}
        values: 0x10
    alert_rule_test:
      - alertname: FlotillaNodeDown
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, job: flotilla, instance: "a:9100"}
            exp_annotations:
              summary: Node a:9100 does not respond
              description: Prometheus could not scrape it for two minutes. Its clients use the other nodes.
              runbook_url: https://wiki.example.org/mqtt/FlotillaNodeDown.md
