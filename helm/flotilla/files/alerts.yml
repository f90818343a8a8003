# Alert rules for Prometheus. Every alert has a page in docs/runbooks and a test in
# alerts.test.yml. The Helm chart has a copy of this file. The label `release` is set by the
# chart's monitors, and missing elsewhere.
#
# Each runbook_url starts with the external label `flotilla_runbooks`. Without this label, the last
# group selects a node that serves the page.
groups:
  - name: flotilla-nodes
    rules:
      - alert: FlotillaNodeDown
        expr: up{job="flotilla"} == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: Node {{ $labels.instance }} does not respond
          description: Prometheus could not scrape it for two minutes. Its clients use the other nodes.
          runbook_url: '{{ with query "flotilla:runbooks" }}{{ or $externalLabels.flotilla_runbooks (first . | label "url") }}{{ end }}/FlotillaNodeDown.md'
      - alert: FlotillaNoMajority
        # Kubernetes service discovery forgets pods that are gone, so compare with the members that
        # the nodes know. If no node says, compare with the number of targets in the last hours.
        expr: |
          sum by (namespace, release) (up{job="flotilla"}) * 2 <= (
            min by (namespace, release) (sum without (state) (flotilla_cluster_members{job="flotilla"}) > 0)
            or max_over_time(count by (namespace, release) (up{job="flotilla"})[6h:1m])
          )
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: Half of the nodes or more do not respond
          description: Shards without a majority of their copies are not served until it is back.
          runbook_url: '{{ with query "flotilla:runbooks" }}{{ or $externalLabels.flotilla_runbooks (first . | label "url") }}{{ end }}/FlotillaNoMajority.md'
      - alert: FlotillaAbsent
        expr: absent(up{job="flotilla"})
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: Prometheus has no Flotilla targets
          description: Nothing is scraped with job="flotilla", so no other alert can fire.
          runbook_url: '{{ with query "flotilla:runbooks" }}{{ or $externalLabels.flotilla_runbooks (first . | label "url") }}{{ end }}/FlotillaAbsent.md'
      - alert: FlotillaNodeRestarts
        expr: changes(process_start_time_seconds{job="flotilla"}[30m]) >= 3
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: Node {{ $labels.instance }} restarts repeatedly
          description: It started {{ $value | printf "%.0f" }} times within half an hour.
          runbook_url: '{{ with query "flotilla:runbooks" }}{{ or $externalLabels.flotilla_runbooks (first . | label "url") }}{{ end }}/FlotillaNodeRestarts.md'
      - alert: FlotillaVersionsDiffer
        expr: count by (namespace, release) (count by (namespace, release, version) (flotilla_build_info{job="flotilla"})) > 1
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: Nodes have run {{ $value | printf "%.0f" }} different versions for an hour
          description: An upgrade was not completed.
          runbook_url: '{{ with query "flotilla:runbooks" }}{{ or $externalLabels.flotilla_runbooks (first . | label "url") }}{{ end }}/FlotillaVersionsDiffer.md'
      - alert: FlotillaSettingsDiffer
        expr: max by (namespace, release) (flotilla_cluster_settings_differing{job="flotilla"}) > 0
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: Nodes have differed in {{ $value | printf "%.0f" }} configuration keys for half an hour
          description: These keys must agree between nodes. `flotilla ctl overview` names them.
          runbook_url: '{{ with query "flotilla:runbooks" }}{{ or $externalLabels.flotilla_runbooks (first . | label "url") }}{{ end }}/FlotillaSettingsDiffer.md'
      - alert: FlotillaNodesDiffer
        # Each node that takes a change begins the age anew, so a rollout of any length is quiet.
        expr: max by (namespace, release) (flotilla_config_difference_age_seconds{job="flotilla"}) > 1800
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: Settings or access files have differed between nodes for half an hour
          description: A rollout has not reached all nodes. `flotilla ctl config compare` names the keys.
          runbook_url: '{{ with query "flotilla:runbooks" }}{{ or $externalLabels.flotilla_runbooks (first . | label "url") }}{{ end }}/FlotillaNodesDiffer.md'
      - alert: FlotillaDataDamaged
        expr: flotilla_storage_damage{job="flotilla",state="found"} > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: Node {{ $labels.instance }} has damaged files and cannot replace them
          description: It is the only node, or the cluster has no majority without it.
          runbook_url: '{{ with query "flotilla:runbooks" }}{{ or $externalLabels.flotilla_runbooks (first . | label "url") }}{{ end }}/FlotillaDataDamaged.md'
      - alert: FlotillaDamageRepaired
        expr: flotilla_storage_damage{job="flotilla",state="set_aside"} > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: Node {{ $labels.instance }} has replaced damaged files
          description: Nothing is lost, but its disk may be failing.
          runbook_url: '{{ with query "flotilla:runbooks" }}{{ or $externalLabels.flotilla_runbooks (first . | label "url") }}{{ end }}/FlotillaDamageRepaired.md'
      - alert: FlotillaDiskShort
        expr: flotilla_storage_is_short{job="flotilla"} > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: The disk of node {{ $labels.instance }} is nearly full
          description: If stored data fills it, the cluster refuses new data. If other files do, the node stops serving once the disk is full.
          runbook_url: '{{ with query "flotilla:runbooks" }}{{ or $externalLabels.flotilla_runbooks (first . | label "url") }}{{ end }}/FlotillaDiskShort.md'
      - alert: FlotillaRoomFilling
        expr: flotilla_room_left_bytes{job="flotilla"} and flotilla_room_state{job="flotilla"} >= 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The {{ $labels.resource }} of node {{ $labels.instance }} is filling
          description: "{{ $value | humanize1024 }}B are left. flotilla_room_left_seconds has the time at the present rate, and flotilla_room_used_bytes what takes the room."
          runbook_url: '{{ with query "flotilla:runbooks" }}{{ or $externalLabels.flotilla_runbooks (first . | label "url") }}{{ end }}/FlotillaRoomFilling.md'
      - alert: FlotillaRoomRefusing
        expr: max by (namespace, release) (flotilla_room_refusing{job="flotilla"}) >= 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: The cluster refuses data for lack of room
          description: Absent sessions above their fair share get no more messages. When it is full, it refuses all new data.
          runbook_url: '{{ with query "flotilla:runbooks" }}{{ or $externalLabels.flotilla_runbooks (first . | label "url") }}{{ end }}/FlotillaRoomRefusing.md'
      - alert: FlotillaRoomMissing
        expr: max by (namespace, release, resource, purpose) (flotilla_room_missing_bytes{job="flotilla"}) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: The cluster lacks {{ $value | humanize1024 }}B of {{ $labels.resource }} ({{ $labels.purpose }})
          description: Shards lack copies, or would after the loss of a node, because the other nodes have no room for them.
          runbook_url: '{{ with query "flotilla:runbooks" }}{{ or $externalLabels.flotilla_runbooks (first . | label "url") }}{{ end }}/FlotillaRoomMissing.md'
      - alert: FlotillaFilesExhausted
        expr: process_open_fds{job="flotilla"} / process_max_fds{job="flotilla"} > 0.85
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Node {{ $labels.instance }} uses {{ $value | humanizePercentage }} of its file descriptors
          description: Each connection needs one. At the limit, no client can connect.
          runbook_url: '{{ with query "flotilla:runbooks" }}{{ or $externalLabels.flotilla_runbooks (first . | label "url") }}{{ end }}/FlotillaFilesExhausted.md'
      - alert: FlotillaOverloadShedding
        expr: flotilla_overload_level{job="flotilla"} >= 2
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: Node {{ $labels.instance }} refuses connections to save memory
          description: Level {{ $value | printf "%.0f" }}. New connections are turned away. At level 3, QoS 0 messages are dropped as well.
          runbook_url: '{{ with query "flotilla:runbooks" }}{{ or $externalLabels.flotilla_runbooks (first . | label "url") }}{{ end }}/FlotillaOverloadShedding.md'
      - alert: FlotillaConfigReloadFailed
        expr: flotilla_config_last_reload_successful{job="flotilla"} == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Node {{ $labels.instance }} could not load its changed files
          description: The previous users, rules, tokens, certificates and limits stay in use. The node would not start with the new files.
          runbook_url: '{{ with query "flotilla:runbooks" }}{{ or $externalLabels.flotilla_runbooks (first . | label "url") }}{{ end }}/FlotillaConfigReloadFailed.md'
      - alert: FlotillaCertificateExpiresSoon
        expr: flotilla_certificate_status{job="flotilla"} == 1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: The {{ $labels.kind }} of {{ $labels.listener }} on {{ $labels.instance }} expires soon
          description: The node uses it, even if its files already have a newer one. `flotilla ctl certificates` shows the time.
          runbook_url: '{{ with query "flotilla:runbooks" }}{{ or $externalLabels.flotilla_runbooks (first . | label "url") }}{{ end }}/FlotillaCertificateExpiresSoon.md'
      - alert: FlotillaCertificateUnusable
        expr: flotilla_certificate_status{job="flotilla"} == 2
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: The {{ $labels.kind }} of {{ $labels.listener }} on {{ $labels.instance }} has expired or is not usable
          description: New connections fail. `flotilla ctl overview` names the cause.
          runbook_url: '{{ with query "flotilla:runbooks" }}{{ or $externalLabels.flotilla_runbooks (first . | label "url") }}{{ end }}/FlotillaCertificateUnusable.md'
      - alert: FlotillaDrainStuck
        expr: flotilla_draining{job="flotilla"} == 1
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: Node {{ $labels.instance }} has been out of service for half an hour
          description: It was drained, and neither stopped nor taken back into service. Its clients use the other nodes.
          runbook_url: '{{ with query "flotilla:runbooks" }}{{ or $externalLabels.flotilla_runbooks (first . | label "url") }}{{ end }}/FlotillaDrainStuck.md'

  - name: flotilla-cluster
    rules:
      - alert: FlotillaNodeFenced
        expr: increase(flotilla_fences_total{job="flotilla"}[10m]) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: Node {{ $labels.instance }} lost contact to the majority and closed its connections
          description: It was cut off from the other nodes, or paused, for cluster.lease_timeout.
          runbook_url: '{{ with query "flotilla:runbooks" }}{{ or $externalLabels.flotilla_runbooks (first . | label "url") }}{{ end }}/FlotillaNodeFenced.md'
      - alert: FlotillaNodeSick
        expr: |
          max by (namespace, release, member, symptom) (
            max_over_time(flotilla_cluster_member_sick{job="flotilla"}[1m])
          ) > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: Node {{ $labels.member }} is sick ({{ $labels.symptom }})
          description: It gives up its work if the other nodes are a healthy majority, and returns by itself.
          runbook_url: '{{ with query "flotilla:runbooks" }}{{ or $externalLabels.flotilla_runbooks (first . | label "url") }}{{ end }}/FlotillaNodeSick.md'
      - alert: FlotillaShardWithoutQuorum
        expr: min by (namespace, release) (flotilla_cluster_shards_without_leader{job="flotilla"}) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: '{{ $value | printf "%.0f" }} shards have had no leader for a minute'
          description: Their sessions and retained messages are not served until a majority of their copies is back.
          runbook_url: '{{ with query "flotilla:runbooks" }}{{ or $externalLabels.flotilla_runbooks (first . | label "url") }}{{ end }}/FlotillaShardWithoutQuorum.md'
      - alert: FlotillaMembersMismatch
        expr: |
          max by (namespace, release) (sum by (namespace, release, instance) (flotilla_cluster_members{job="flotilla"}))
            != min by (namespace, release) (sum by (namespace, release, instance) (flotilla_cluster_members{job="flotilla"}))
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Nodes disagree about the number of members
          description: One of them has not followed the state of the cluster for five minutes.
          runbook_url: '{{ with query "flotilla:runbooks" }}{{ or $externalLabels.flotilla_runbooks (first . | label "url") }}{{ end }}/FlotillaMembersMismatch.md'
      - alert: FlotillaSplitViews
        expr: count by (namespace, release) (count by (namespace, release, cluster_id) (flotilla_cluster_info{job="flotilla"})) > 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: Nodes of one release belong to {{ $value | printf "%.0f" }} different clusters
          description: Their clients do not reach each other. Nodes never split by themselves.
          runbook_url: '{{ with query "flotilla:runbooks" }}{{ or $externalLabels.flotilla_runbooks (first . | label "url") }}{{ end }}/FlotillaSplitViews.md'
      - alert: FlotillaPeerLinkDown
        expr: |
          min by (namespace, release, instance, peer) (flotilla_cluster_peer_connected{job="flotilla"}) == 0
          and on (namespace, release) min by (namespace, release) (up{job="flotilla"}) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Node {{ $labels.instance }} cannot connect to node {{ $labels.peer }}
          description: Both respond to Prometheus, but have not been connected to each other for five minutes.
          runbook_url: '{{ with query "flotilla:runbooks" }}{{ or $externalLabels.flotilla_runbooks (first . | label "url") }}{{ end }}/FlotillaPeerLinkDown.md'
      - alert: FlotillaClockSkew
        expr: max by (namespace, release, peer) (abs(flotilla_cluster_peer_clock_skew_seconds{job="flotilla"})) > 2
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: Clock of {{ $labels.peer }} is off by {{ $value | humanizeDuration }}
          description: Messages and sessions use a time that all nodes share. Tokens and logs are affected.
          runbook_url: '{{ with query "flotilla:runbooks" }}{{ or $externalLabels.flotilla_runbooks (first . | label "url") }}{{ end }}/FlotillaClockSkew.md'
      - alert: FlotillaDatesSetBack
        expr: max by (namespace, release) (flotilla_cluster_dates_set_back_seconds{job="flotilla"}) >= 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: The clocks were set back by {{ $value | humanizeDuration }}
          description: Earlier messages keep their dates, so targets and streams may hold some in the future.
          runbook_url: '{{ with query "flotilla:runbooks" }}{{ or $externalLabels.flotilla_runbooks (first . | label "url") }}{{ end }}/FlotillaDatesSetBack.md'
      - alert: FlotillaAwaitsRestore
        expr: max by (namespace, release) (flotilla_cluster_awaits_restore{job="flotilla"}) == 1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: The cluster waits for a restore
          description: It admits no client, and runs no integration or timer.
          runbook_url: '{{ with query "flotilla:runbooks" }}{{ or $externalLabels.flotilla_runbooks (first . | label "url") }}{{ end }}/FlotillaAwaitsRestore.md'
      - alert: FlotillaCopyPaused
        expr: max by (namespace, release) (flotilla_integrations_paused_in_copy{job="flotilla"}) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: This copy of a cluster has {{ $value }} paused integrations
          description: They would reach the original's targets. Check each target, and run `flotilla ctl integrations resume NAME`.
          runbook_url: '{{ with query "flotilla:runbooks" }}{{ or $externalLabels.flotilla_runbooks (first . | label "url") }}{{ end }}/FlotillaCopyPaused.md'
      - alert: FlotillaBackupOverdue
        expr: min by (namespace, release) (flotilla_backup_overdue_seconds{job="flotilla"} and flotilla_cluster_has_quorum{job="flotilla"} == 1) >= 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: The next backup is overdue by {{ $value | humanizeDuration }}
          description: A disaster would lose all changes since the last complete backup.
          runbook_url: '{{ with query "flotilla:runbooks" }}{{ or $externalLabels.flotilla_runbooks (first . | label "url") }}{{ end }}/FlotillaBackupOverdue.md'
      - alert: FlotillaForwardingStalled
        expr: |
          sum by (namespace, release) (rate(flotilla_forwarded_messages_total{job="flotilla",direction="in"}[5m]))
            < 0.5 * sum by (namespace, release) (rate(flotilla_forwarded_messages_total{job="flotilla",direction="out"}[5m]))
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: Messages between nodes do not arrive
          description: For ten minutes, less than half of the messages that nodes sent to each other were received.
          runbook_url: '{{ with query "flotilla:runbooks" }}{{ or $externalLabels.flotilla_runbooks (first . | label "url") }}{{ end }}/FlotillaForwardingStalled.md'
      - alert: FlotillaForwardingCongested
        expr: increase(flotilla_messages_dropped_total{job="flotilla",reason="peer_congested"}[15m]) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: Node {{ $labels.instance }} drops QoS 0 messages for a slow node
          description: "{{ $value | humanize }} messages were lost between nodes in 15 minutes."
          runbook_url: '{{ with query "flotilla:runbooks" }}{{ or $externalLabels.flotilla_runbooks (first . | label "url") }}{{ end }}/FlotillaForwardingCongested.md'
      - alert: FlotillaSubscriptionsUnanswered
        expr: increase(flotilla_subscribe_announcements_total{job="flotilla",outcome="failed"}[10m]) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Subscriptions on {{ $labels.instance }} fail because other nodes do not confirm them
          description: A SUBACK is sent only when all live nodes route to the subscription.
          runbook_url: '{{ with query "flotilla:runbooks" }}{{ or $externalLabels.flotilla_runbooks (first . | label "url") }}{{ end }}/FlotillaSubscriptionsUnanswered.md'
      - alert: FlotillaConnectionsUneven
        expr: |
          max by (namespace, release) (sum by (namespace, release, instance) (flotilla_connections{job="flotilla"}))
            > 2 * avg by (namespace, release) (sum by (namespace, release, instance) (flotilla_connections{job="flotilla"}))
          and avg by (namespace, release) (sum by (namespace, release, instance) (flotilla_connections{job="flotilla"})) > 100
        for: 1h
        labels:
          severity: info
        annotations:
          summary: One node has more than twice the average number of connections
          description: Connections do not move by themselves after a node was restarted.
          runbook_url: '{{ with query "flotilla:runbooks" }}{{ or $externalLabels.flotilla_runbooks (first . | label "url") }}{{ end }}/FlotillaConnectionsUneven.md'

  - name: flotilla-clients
    rules:
      - alert: FlotillaConnectionsLost
        # A fleet that was just as small a day ago follows a schedule.
        expr: |
          max by (namespace, release) (flotilla_clients_missing{job="flotilla"}) >= 10
          unless sum by (namespace, release) (flotilla_connections{job="flotilla"})
            <= 1.3 * sum by (namespace, release) (flotilla_connections{job="flotilla"} offset 1d)
            >= 0.7 * sum by (namespace, release) (flotilla_connections{job="flotilla"} offset 1d)
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ $value | printf "%.0f" }} clients are missing'
          description: A large share of the fleet has lost its connections, and has not returned.
          runbook_url: '{{ with query "flotilla:runbooks" }}{{ or $externalLabels.flotilla_runbooks (first . | label "url") }}{{ end }}/FlotillaConnectionsLost.md'
      - alert: FlotillaConnectsRejected
        # Leaves out the reasons that a scanner or a restart causes.
        expr: |
          sum by (namespace, release) (rate(flotilla_connects_rejected_total{job="flotilla",reason=~"overload|connections|connections_per_user|connections_per_tenant|unavailable|sessions|sessions_per_tenant|disk|will"}[5m]))
            > 0.2 * (sum by (namespace, release) (rate(flotilla_connects_rejected_total{job="flotilla",reason=~"overload|connections|connections_per_user|connections_per_tenant|unavailable|sessions|sessions_per_tenant|disk|will"}[5m]))
              + sum by (namespace, release) (rate(flotilla_connections_opened_total{job="flotilla"}[5m])))
          and sum by (namespace, release) (rate(flotilla_connects_rejected_total{job="flotilla",reason=~"overload|connections|connections_per_user|connections_per_tenant|unavailable|sessions|sessions_per_tenant|disk|will"}[5m])) > 0.1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: More than a fifth of the connection attempts are refused
          description: They have been refused before or with CONNACK for ten minutes.
          runbook_url: '{{ with query "flotilla:runbooks" }}{{ or $externalLabels.flotilla_runbooks (first . | label "url") }}{{ end }}/FlotillaConnectsRejected.md'
      - alert: FlotillaProxyHeadersRejected
        expr: sum by (namespace, release, instance, reason) (rate(flotilla_proxy_headers_rejected_total{job="flotilla"}[5m])) > 0.1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Connections to {{ $labels.instance }} are closed because of their PROXY header: {{ $labels.reason }}"
          description: The load balancer and the listener have different PROXY protocol settings.
          runbook_url: '{{ with query "flotilla:runbooks" }}{{ or $externalLabels.flotilla_runbooks (first . | label "url") }}{{ end }}/FlotillaProxyHeadersRejected.md'
      - alert: FlotillaLoginsRefused
        # A restart forgets clients. The second part covers that: nearly all logins fail, and the usual
        # connections or a steady flow of logins are gone.
        expr: |
          max by (namespace, release) (flotilla_clients_locked_out{job="flotilla"}) >= 3
          or (
            sum by (namespace, release) (rate(flotilla_logins_total{job="flotilla",result=~"refused|backed_off|unavailable"}[5m]))
              > 10 * sum by (namespace, release) (rate(flotilla_logins_total{job="flotilla",result="accepted"}[5m]))
            and time() - max by (namespace, release) (process_start_time_seconds{job="flotilla"}) < 3 * 3600
            and (
              sum by (namespace, release) (flotilla_connections{job="flotilla"})
                < 0.5 * (quantile_over_time(0.5, sum by (namespace, release) (flotilla_connections{job="flotilla"})[6h:1m]) >= 3)
              unless sum by (namespace, release) (flotilla_connections{job="flotilla"})
                >= 0.7 * sum by (namespace, release) (flotilla_connections{job="flotilla"} offset 1d)
              or sum by (namespace, release) (rate(flotilla_logins_total{job="flotilla",result="accepted"}[5m]))
                < 0.1 * min_over_time(sum by (namespace, release) (rate(flotilla_logins_total{job="flotilla",result="accepted"}[5m]))[1h:5m] offset 30m)
            )
          )
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: Known clients cannot log in
          description: Their credentials were changed or have expired, or the login service fails.
          runbook_url: '{{ with query "flotilla:runbooks" }}{{ or $externalLabels.flotilla_runbooks (first . | label "url") }}{{ end }}/FlotillaLoginsRefused.md'
      - alert: FlotillaSubscribersStalled
        expr: sum by (namespace, release) (flotilla_subscribers_stalled{job="flotilla"}) > 0
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: '{{ $value | printf "%.0f" }} subscribers have stalled'
          description: They are connected, but acknowledge no messages. `flotilla ctl overview` names some.
          runbook_url: '{{ with query "flotilla:runbooks" }}{{ or $externalLabels.flotilla_runbooks (first . | label "url") }}{{ end }}/FlotillaSubscribersStalled.md'
      - alert: FlotillaControlCharacters
        expr: sum by (namespace, release) (increase(flotilla_control_characters_total{job="flotilla"}[15m])) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: Messages have control characters
          description: Subscribers may get them changed, or not at all. `flotilla ctl overview` names the publishers; see `mqtt.control_characters`.
          runbook_url: '{{ with query "flotilla:runbooks" }}{{ or $externalLabels.flotilla_runbooks (first . | label "url") }}{{ end }}/FlotillaControlCharacters.md'
      - alert: FlotillaClientsThrottled
        expr: sum by (namespace, release) (increase(flotilla_rate_limited_total{job="flotilla",kind=~"messages|bytes|delivered_messages|delivered_bytes|tenant"}[5m])) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: Clients are throttled
          description: Rate limits delay their messages. `flotilla ctl refusals --kind throttle` names the clients and the limits.
          runbook_url: '{{ with query "flotilla:runbooks" }}{{ or $externalLabels.flotilla_runbooks (first . | label "url") }}{{ end }}/FlotillaClientsThrottled.md'
      - alert: FlotillaTopicChecksFail
        expr: increase(flotilla_auth_http_topics_total{job="flotilla",result="unavailable"}[15m]) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: The login service does not answer {{ $labels.instance }} about topics
          description: Messages and subscriptions without a cached answer get no acknowledgement.
          runbook_url: '{{ with query "flotilla:runbooks" }}{{ or $externalLabels.flotilla_runbooks (first . | label "url") }}{{ end }}/FlotillaTopicChecksFail.md'
      - alert: FlotillaMessagesDenied
        expr: |
          sum by (namespace, release, action) (increase(flotilla_access_denied_total{job="flotilla",action=~"publish|resume"}[5m])) > 0
          or sum by (namespace, release, action) (increase(flotilla_access_denied_total{job="flotilla",action=~"publish|resume"}[30m])) > 100
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Access is denied: {{ $labels.action }}"
          description: Messages are not published or not delivered. Before MQTT 5.0, clients are not told.
          runbook_url: '{{ with query "flotilla:runbooks" }}{{ or $externalLabels.flotilla_runbooks (first . | label "url") }}{{ end }}/FlotillaMessagesDenied.md'
      - alert: FlotillaPublishAckSlow
        expr: |
          histogram_quantile(0.99, sum by (namespace, release, le) (rate(flotilla_publish_ack_duration_seconds_bucket{job="flotilla"}[5m]))) > 1
          and sum by (namespace, release) (rate(flotilla_publish_ack_duration_seconds_count{job="flotilla"}[5m])) > 0.1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: 1 % of the acknowledgements take more than {{ $value | humanizeDuration }}
          description: Publishers with QoS 1 and 2 wait for the disks of a majority, or for another node.
          runbook_url: '{{ with query "flotilla:runbooks" }}{{ or $externalLabels.flotilla_runbooks (first . | label "url") }}{{ end }}/FlotillaPublishAckSlow.md'
      - alert: FlotillaClientCertificatesExpire
        expr: max by (namespace, release) (flotilla_client_certificates_expiring{job="flotilla"}) >= 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: The certificates of at least {{ $value }} clients expire soon
          description: These clients will be locked out unless they get new certificates.
          runbook_url: '{{ with query "flotilla:runbooks" }}{{ or $externalLabels.flotilla_runbooks (first . | label "url") }}{{ end }}/FlotillaClientCertificatesExpire.md'
      - alert: FlotillaClientIdsTaken
        expr: sum by (namespace, release) (increase(flotilla_connects_rejected_total{job="flotilla",reason="other_user"}[15m])) > 0
        for: 20m
        labels:
          severity: warning
        annotations:
          summary: Clients are kept out because their ids belong to other users
          description: A device has a new user, or somebody tries foreign ids. `flotilla ctl overview` names the ids.
          runbook_url: '{{ with query "flotilla:runbooks" }}{{ or $externalLabels.flotilla_runbooks (first . | label "url") }}{{ end }}/FlotillaClientIdsTaken.md'
      - alert: FlotillaClientIdsCollide
        expr: |
          sum by (namespace, release) (rate(flotilla_session_takeovers_total{job="flotilla"}[10m]))
            + sum by (namespace, release) (rate(flotilla_session_kicks_total{job="flotilla"}[10m])) > 1
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: Clients take over each other's sessions {{ $value | humanize }} times per second
          description: Two clients have the same client id and disconnect each other.
          runbook_url: '{{ with query "flotilla:runbooks" }}{{ or $externalLabels.flotilla_runbooks (first . | label "url") }}{{ end }}/FlotillaClientIdsCollide.md'

  - name: flotilla-messages
    rules:
      - alert: FlotillaMessagesDropped
        expr: sum by (namespace, release, reason) (increase(flotilla_messages_dropped_total{job="flotilla",reason=~"queue_full|too_large|session_ended|declined|rate_limited|no_room|control_characters|unknown_alias"}[15m])) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Messages are lost: {{ $labels.reason }}"
          description: "{{ $value | humanize }} messages did not reach their receivers in 15 minutes. `flotilla ctl refusals --kind drop` names the receivers."
          runbook_url: '{{ with query "flotilla:runbooks" }}{{ or $externalLabels.flotilla_runbooks (first . | label "url") }}{{ end }}/FlotillaMessagesDropped.md'
      - alert: FlotillaSlowConsumers
        expr: sum by (namespace, release, instance) (increase(flotilla_messages_dropped_total{job="flotilla",reason="qos0_congested"}[15m])) > 3000
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: Clients of {{ $labels.instance }} are too slow for their subscriptions
          description: "{{ $value | humanize }} QoS 0 messages were dropped for them in 15 minutes."
          runbook_url: '{{ with query "flotilla:runbooks" }}{{ or $externalLabels.flotilla_runbooks (first . | label "url") }}{{ end }}/FlotillaSlowConsumers.md'
      - alert: FlotillaBacklogGrows
        expr: |
          sum by (namespace, release) (flotilla_queued_messages{job="flotilla"}) > 100000
          and sum by (namespace, release) (deriv(flotilla_queued_messages{job="flotilla"}[30m])) > 0
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "{{ $value | humanize }} messages are queued, and the number grows"
          description: Subscribers with persistent sessions are disconnected or too slow. Full queues drop messages.
          runbook_url: '{{ with query "flotilla:runbooks" }}{{ or $externalLabels.flotilla_runbooks (first . | label "url") }}{{ end }}/FlotillaBacklogGrows.md'
      - alert: FlotillaQueueNearLimit
        expr: sum by (namespace, release) (flotilla_queues_near_limit{job="flotilla"}) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "The queues of {{ $value | printf \"%.0f\" }} sessions are nearly full"
          description: They are more than 80 % full. Messages for a full queue are dropped or refused.
          runbook_url: '{{ with query "flotilla:runbooks" }}{{ or $externalLabels.flotilla_runbooks (first . | label "url") }}{{ end }}/FlotillaQueueNearLimit.md'

  # A partition is reported by its leader. `max` joins the series of successive leaders.
  - name: flotilla-streams
    rules:
      - alert: FlotillaStreamSpaceRunsOut
        # Seconds until 95 % is used. Beyond that it is 0, whether the size still grows or not.
        expr: |
          clamp_min(0.95 * flotilla_stream_disk_limit_bytes{job="flotilla"} - flotilla_stream_disk_used_bytes{job="flotilla"}, 0)
            / clamp_min(deriv(flotilla_stream_disk_used_bytes{job="flotilla"}[15m]), 0.001) < 6 * 3600
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Streams and groups on {{ $labels.instance }} run out of space in {{ $value | humanizeDuration }}
          description: At queues.disk_bytes_max, the largest ones lose messages. The forecast uses the last 15 minutes.
          runbook_url: '{{ with query "flotilla:runbooks" }}{{ or $externalLabels.flotilla_runbooks (first . | label "url") }}{{ end }}/FlotillaStreamSpaceRunsOut.md'
      - alert: FlotillaStreamNearLimit
        # The same for the sum of its partitions. A group counts with its backlog, since finished
        # messages are deleted first. A stream that has been full before keeps its newest on purpose.
        expr: |
          clamp_min(sum by (namespace, release, stream) (
            0.95 * max by (namespace, release, stream, partition) (flotilla_stream_limit_bytes{job="flotilla"})
            - max by (namespace, release, stream, partition) (
              flotilla_stream_backlog_bytes{job="flotilla"} or flotilla_stream_stored_bytes{job="flotilla",kind="stream"}
            )
          ), 0)
          / clamp_min(sum by (namespace, release, stream) (
            deriv(max by (namespace, release, stream, partition) (
              flotilla_stream_backlog_bytes{job="flotilla"} or flotilla_stream_stored_bytes{job="flotilla",kind="stream"}
            )[15m:1m])
          ), 0.001) < 6 * 3600
          unless sum by (namespace, release, stream) (
            max by (namespace, release, stream, partition) (
              max_over_time(flotilla_stream_stored_bytes{job="flotilla",kind="stream"}[1d] offset 30m)
            ) - 0.95 * max by (namespace, release, stream, partition) (flotilla_stream_limit_bytes{job="flotilla"})
          ) >= 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.stream }} reaches its size limit in {{ $value | humanizeDuration }}"
          description: At its bytes_max, it loses messages. The forecast uses the last 15 minutes.
          runbook_url: '{{ with query "flotilla:runbooks" }}{{ or $externalLabels.flotilla_runbooks (first . | label "url") }}{{ end }}/FlotillaStreamNearLimit.md'
      - alert: FlotillaDeclarationFailed
        expr: |
          max by (namespace, release, integration) (
            flotilla_integration_undeclared{job="flotilla"} or flotilla_config_streams_undeclared{job="flotilla"}
          ) > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: '{{ or $labels.integration "A stream or group" }} of the configuration is not declared'
          description: If it is new, it collects no messages. The node's log has the reason.
          runbook_url: '{{ with query "flotilla:runbooks" }}{{ or $externalLabels.flotilla_runbooks (first . | label "url") }}{{ end }}/FlotillaDeclarationFailed.md'
      - alert: FlotillaGroupWithoutBacklog
        expr: max by (namespace, release) (flotilla_stream_groups_without_backlog{job="flotilla"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ $value | printf "%.0f" }} groups have no backlog'
          description: The cluster or their tenant has too many streams and groups. Their messages wait in the members' sessions, and end with them.
          runbook_url: '{{ with query "flotilla:runbooks" }}{{ or $externalLabels.flotilla_runbooks (first . | label "url") }}{{ end }}/FlotillaGroupWithoutBacklog.md'
      - alert: FlotillaDeadLetters
        expr: |
          sum by (namespace, release, stream) (
            max by (namespace, release, stream, partition) (last_over_time(flotilla_stream_dead_letters{job="flotilla"}[2m]))
          ) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.stream }} has {{ $value | printf "%.0f" }} dead letters'
          description: Their delivery has failed too often, or an integration's target has rejected them. They wait until an operator requeues or discards them.
          runbook_url: '{{ with query "flotilla:runbooks" }}{{ or $externalLabels.flotilla_runbooks (first . | label "url") }}{{ end }}/FlotillaDeadLetters.md'
      - alert: FlotillaBacklogOld
        expr: |
          max by (namespace, release, stream) (
            last_over_time(flotilla_stream_oldest_message_age_seconds{job="flotilla",kind="group"}[2m])
          ) > 15 * 60
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: A message has waited in {{ $labels.stream }} for {{ $value | humanizeDuration }}
          description: The members of the group are absent, too slow, or do not acknowledge. An integration is failing, paused or too slow.
          runbook_url: '{{ with query "flotilla:runbooks" }}{{ or $externalLabels.flotilla_runbooks (first . | label "url") }}{{ end }}/FlotillaBacklogOld.md'

  # One node at a time reports the state of an integration. `max` joins their series, and
  # `last_over_time` covers the gap between two of them.
  - name: flotilla-integrations
    rules:
      - alert: FlotillaIntegrationBlocked
        expr: |
          max by (namespace, release, integration) (
            last_over_time(flotilla_integration_state{job="flotilla",state="blocked"}[2m])
          ) > 0
        for: 3m
        labels:
          severity: critical
        annotations:
          summary: Integration {{ $labels.integration }} is blocked
          description: Its credentials, address, table or topic are wrong. It keeps its backlog. `flotilla ctl integrations` shows the error.
          runbook_url: '{{ with query "flotilla:runbooks" }}{{ or $externalLabels.flotilla_runbooks (first . | label "url") }}{{ end }}/FlotillaIntegrationBlocked.md'
      - alert: FlotillaIntegrationRetrying
        # Also covers an integration that alternates between both states.
        expr: |
          max by (namespace, release, integration) (
            last_over_time(flotilla_integration_state{job="flotilla",state=~"retrying|blocked"}[2m])
          ) > 0
          unless on (namespace, release, integration) ALERTS{alertname="FlotillaIntegrationBlocked",alertstate="firing"}
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: Integration {{ $labels.integration }} has been failing for 15 minutes
          description: Its target is unreachable or busy. It keeps its backlog, and retries by itself.
          runbook_url: '{{ with query "flotilla:runbooks" }}{{ or $externalLabels.flotilla_runbooks (first . | label "url") }}{{ end }}/FlotillaIntegrationRetrying.md'
      - alert: FlotillaIntegrationUnconfigured
        expr: |
          max by (namespace, release, integration) (
            last_over_time(flotilla_integration_state{job="flotilla",state="unconfigured"}[2m])
          ) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: Integration {{ $labels.integration }} is in no node's configuration
          description: It still collects messages, and delivers none. Restore its entry, or delete it.
          runbook_url: '{{ with query "flotilla:runbooks" }}{{ or $externalLabels.flotilla_runbooks (first . | label "url") }}{{ end }}/FlotillaIntegrationUnconfigured.md'
      - alert: FlotillaIntegrationEntriesDiffer
        expr: |
          max by (namespace, release, integration) (
            last_over_time(flotilla_integration_differing_nodes{job="flotilla"}[2m])
          ) > 0
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: Nodes have had different entries for integration {{ $labels.integration }} for half an hour
          description: Its target or its messages may change when another node takes it over.
          runbook_url: '{{ with query "flotilla:runbooks" }}{{ or $externalLabels.flotilla_runbooks (first . | label "url") }}{{ end }}/FlotillaIntegrationEntriesDiffer.md'
      - alert: FlotillaBridgeLostMessages
        expr: |
          label_replace(sum by (namespace, release, integration) (
            increase(flotilla_integration_sessions_lost_total{job="flotilla"}[10m])
          ), "cause", "session_lost", "", "") > 0
          or label_replace(sum by (namespace, release, integration) (
            increase(flotilla_integration_messages_total{job="flotilla",result="refused"}[10m])
          ), "cause", "refused", "", "") > 0
          or label_replace(sum by (namespace, release, integration) (
            # A node finds such a loss right after its start, maybe before its first scrape.
            (flotilla_integration_messages_total{job="flotilla",result="lost"}
              unless flotilla_integration_messages_total{job="flotilla",result="lost"} offset 10m)
            or increase(flotilla_integration_messages_total{job="flotilla",result="lost"}[10m])
          ), "cause", "retention", "", "") > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Integration {{ $labels.integration }} has lost incoming messages: {{ $labels.cause }}"
          description: With `session_lost`, the remote broker forgot its session. With `refused`, this broker did not accept them. With `retention`, Kafka deleted them unread.
          runbook_url: '{{ with query "flotilla:runbooks" }}{{ or $externalLabels.flotilla_runbooks (first . | label "url") }}{{ end }}/FlotillaBridgeLostMessages.md'

  # These rules also use metrics of the kubelet, kube-state-metrics and cert-manager.
  - name: flotilla-kubernetes
    rules:
      - alert: FlotillaSyncSlow
        expr: |
          histogram_quantile(0.99, sum by (namespace, release, instance, le) (rate(flotilla_storage_sync_duration_seconds_bucket{job="flotilla"}[5m]))) > 0.25
          and sum by (namespace, release, instance) (rate(flotilla_storage_sync_duration_seconds_count{job="flotilla"}[5m])) > 0.1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: 1 % of the syncs to the disk of {{ $labels.instance }} take more than {{ $value | humanizeDuration }}
          description: Acknowledgements wait until a majority of the nodes has synced.
          runbook_url: '{{ with query "flotilla:runbooks" }}{{ or $externalLabels.flotilla_runbooks (first . | label "url") }}{{ end }}/FlotillaSyncSlow.md'
      - alert: FlotillaVolumeFills
        expr: |
          kubelet_volume_stats_available_bytes{persistentvolumeclaim=~"data-.*flotilla.*-[0-9]+"}
            / kubelet_volume_stats_capacity_bytes{persistentvolumeclaim=~"data-.*flotilla.*-[0-9]+"} < 0.15
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: Volume {{ $labels.persistentvolumeclaim }} has {{ $value | humanizePercentage }} free space
          description: When it is nearly full, the cluster refuses new data.
          runbook_url: '{{ with query "flotilla:runbooks" }}{{ or $externalLabels.flotilla_runbooks (first . | label "url") }}{{ end }}/FlotillaVolumeFills.md'
      - alert: FlotillaVolumeWillFill
        expr: |
          kubelet_volume_stats_available_bytes{persistentvolumeclaim=~"data-.*flotilla.*-[0-9]+"}
            / kubelet_volume_stats_capacity_bytes{persistentvolumeclaim=~"data-.*flotilla.*-[0-9]+"} < 0.5
          and predict_linear(kubelet_volume_stats_available_bytes{persistentvolumeclaim=~"data-.*flotilla.*-[0-9]+"}[6h], 2 * 86400) < 0
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: Volume {{ $labels.persistentvolumeclaim }} will be full within two days
          description: "{{ $value | humanizePercentage }} is free. The forecast uses the last six hours."
          runbook_url: '{{ with query "flotilla:runbooks" }}{{ or $externalLabels.flotilla_runbooks (first . | label "url") }}{{ end }}/FlotillaVolumeWillFill.md'
      - alert: FlotillaMemoryHigh
        expr: |
          max by (namespace, pod) (container_memory_working_set_bytes{container="flotilla"})
            / max by (namespace, pod) (kube_pod_container_resource_limits{container="flotilla",resource="memory"}) > 0.9
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Pod {{ $labels.pod }} uses {{ $value | humanizePercentage }} of its memory limit
          description: Beyond the limit, the kernel kills it.
          runbook_url: '{{ with query "flotilla:runbooks" }}{{ or $externalLabels.flotilla_runbooks (first . | label "url") }}{{ end }}/FlotillaMemoryHigh.md'
      - alert: FlotillaNotReady
        expr: kube_statefulset_status_replicas_ready{statefulset=~".*flotilla.*"} < kube_statefulset_replicas{statefulset=~".*flotilla.*"}
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: Only {{ $value | printf "%.0f" }} pods of {{ $labels.statefulset }} are ready
          description: A pod waits for a machine or a volume, cannot join, has lost its lease, or copies data from the others.
          runbook_url: '{{ with query "flotilla:runbooks" }}{{ or $externalLabels.flotilla_runbooks (first . | label "url") }}{{ end }}/FlotillaNotReady.md'
      - alert: FlotillaCertificateExpires
        expr: certmanager_certificate_expiration_timestamp_seconds{name=~".*flotilla.*"} - time() < 14 * 86400
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: Certificate {{ $labels.name }} expires in {{ $value | humanizeDuration }}
          description: cert-manager should have renewed it by now.
          runbook_url: '{{ with query "flotilla:runbooks" }}{{ or $externalLabels.flotilla_runbooks (first . | label "url") }}{{ end }}/FlotillaCertificateExpires.md'

  - name: flotilla-runbooks
    rules:
      # The node of an alert may be down, and many alerts have no node. So take a node that is up,
      # else one that was a target within a day, else the default admin address.
      - record: flotilla:runbooks
        expr: |
          group by (url) (label_replace(
            topk(1, up{job="flotilla",instance=~".+:[0-9]+"})
              or on () topk(1, last_over_time(up{job="flotilla",instance=~".+:[0-9]+"}[1d]))
              or on () label_replace(vector(1), "instance", "127.0.0.1:9100", "", ""),
            "url", "http://$1/runbooks", "instance", "(.+)"
          ))
