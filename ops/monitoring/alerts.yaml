# Alert rules for Prometheus. Add this file to `rule_files`. See "Alerts" in docs/metrics.md.
groups:
  - name: flowbus
    rules:
      # Each node reports the findings of its whole cluster. The nodes of one job are taken to be one cluster.
      - alert: FlowbusRefusesWork
        expr: max by (job, code) (flowbus_finding) == 2
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: 'The bus refuses work: {{ $labels.code }}.'
          description: '"flowbus cluster check" and the first page of the dashboard give the cause and the remedy.'

      - alert: FlowbusNeedsAttention
        # After a restart or a takeover, new copies take minutes.
        expr: max by (job, code) (flowbus_finding) == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: 'The bus needs attention: {{ $labels.code }}.'
          description: '"flowbus cluster check" and the first page of the dashboard give the cause and the remedy.'

      - alert: FlowbusNodeDown
        # The Prometheus Operator names the job <namespace>/flowbus.
        expr: up{job=~".*flowbus.*"} == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: 'Prometheus cannot scrape {{ $labels.instance }}.'
          description: Check that the node runs, what its /readyz says, and that the token of Prometheus has not expired.

      - alert: FlowbusNodeCutOff
        # Only the mesh has links. Nodes that have never met report no finding.
        expr: >-
          sum by (job, instance) (flowbus_nodes{worker="mesh"})
          < on (job) group_left count by (job) (flowbus_nodes{worker="mesh"}) - 1
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: '{{ $labels.instance }} has no link to another node that runs.'
          description: Run "flowbus cluster" on this node. Check the network and the mesh secret.

      - alert: FlowbusWorkerUnresponsive
        # The node's newest beat stands in for the present, so the clock of Prometheus does not matter.
        expr: >-
          max without (worker) (flowbus_beat_time_seconds)
          - ignoring (worker) group_right flowbus_beat_time_seconds > 15
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: 'Shard {{ $labels.worker }} of {{ $labels.instance }} does not run.'
          description: The node could not replace the shard. Its log says why.

      - alert: FlowbusWorkerRestarted
        expr: increase(flowbus_restarts_total[10m]) > 0
        labels: { severity: warning }
        annotations:
          summary: 'Shard {{ $labels.worker }} of {{ $labels.instance }} was replaced.'
          description: The process died or froze. The log of the node says why.

      - alert: FlowbusCertificateExpiring
        expr: >-
          max without (worker) (flowbus_certificate_expiry_time_seconds > 0) - time()
          < clamp_max(max without (worker) (flowbus_certificate_lifetime_seconds) / 12, 2 * 86400)
        labels: { severity: critical }
        annotations:
          summary: 'The certificate of {{ $labels.instance }} is about to expire, or has expired.'
          description: Renew it now. No client can connect after its end.

      - alert: FlowbusKeyFetchFailing
        expr: max without (worker) (flowbus_key_fetch_failing) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.instance }} cannot fetch the keys for tokens.'
          description: Its log says why. It refuses tokens of new keys, and has no keys after a restart.

      - alert: FlowbusReloadFailing
        # A key and its certificate are often replaced a moment apart.
        expr: max without (worker) (flowbus_reload_failing) > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.instance }} cannot reload its {{ $labels.file }}.'
          description: Its log says why. The old contents stay in force, but the node would not start again.

      - alert: FlowbusAgentsStuck
        expr: sum without (worker) (flowbus_agents_stuck) > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.instance }} has stuck agents.'
          description: '"flowbus agents --slow" names them, and the dashboard can give their jobs to others.'

      - alert: FlowbusAgentShedding
        expr: flowbus_slow_agent_bytes{state="stuck"} > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: 'Agent {{ $labels.agent }} is stuck and loses messages.'
          description: Its handlers do not return. "flowbus top" shows what waits for it.

      - alert: FlowbusPublishersHeld
        expr: count without (agent) (flowbus_held)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: 'Agent {{ $labels.by }} is slow and holds back publishers.'
          description: Make the agent faster, or let it subscribe with whenSlow "skip" or "latest".

      - alert: FlowbusMessagesDropped
        # A root appears with its first drop. The sum comes first, because increase() would miss that drop.
        expr: increase(sum without (root) (flowbus_dropped_total{reason!="expired"})[5m:15s]) > 0
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.instance }} drops live messages: {{ $labels.reason }}.'
          description: The label "root" of flowbus_dropped_total names the first level of their topics.

      - alert: FlowbusMailboxFilling
        expr: sum without (worker) (flowbus_mailboxes_under_pressure{state="pressed"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: 'A mailbox on {{ $labels.instance }} has passed 80 % and does not drain.'
          description: Find it with "flowbus top", and add consumers.

      - alert: FlowbusForecast
        # The node has watched the trend for a while already, so the alert does not wait.
        expr: sum without (worker) (flowbus_forecasts) > 0
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.instance }} foresees trouble: something fills up, or tasks have become slower.'
          description: '"flowbus recovery ls" says what it is, when it comes, and what to do.'

      - alert: FlowbusUnreadResultsEvicted
        # FlowbusForecast covers an archive that is merely full.
        expr: sum without (worker, result) (increase(flowbus_archive_evicted_total{result="unread"}[10m])) > 0
        labels: { severity: warning }
        annotations:
          summary: 'The archive of {{ $labels.instance }} is full, and deletes unread results that are older than taskAge.'
          description: Raise archiveSize, and keep twice that free on the disk.

      - alert: FlowbusArchiveFailing
        expr: sum without (worker) (increase(flowbus_archive_lost_total[10m])) > 0
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.instance }} drops finished tasks, because its archive cannot store them.'
          description: Its log says why. Check the disk of dataDir. Open tasks go on.

      - alert: FlowbusArchiveDamaged
        expr: flowbus_archive_missing_tasks > 0
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.instance }} has lost {{ $value }} finished tasks of {{ $labels.mailbox }}.'
          description: Its archive was damaged, and no other node had them. Their ids make new tasks. Check the disk of dataDir.

      - alert: FlowbusDiskDamaged
        expr: time() - max without (worker) (flowbus_damage_found_timestamp_seconds > 0) < 3600
        labels: { severity: critical }
        annotations:
          summary: '{{ $labels.instance }} has found damage in its data directory.'
          description: Its log and "flowbus cluster check" say whether messages were lost. Check its disk.

      - alert: FlowbusTakeoversRepeat
        # A rolling restart causes takeovers too, but within few minutes.
        expr: count_over_time((sum without (worker) (increase(flowbus_mailbox_takeovers_total[2m])) > 0)[30m:1m]) > 10
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.instance }} keeps taking over mailboxes.'
          description: Another node or its link fails again and again. The log of this node names it.

      - alert: FlowbusMemoryShort
        # The pressure comes and goes while consumers work, so FlowbusRefusesWork may miss it.
        expr: max without (worker) (max_over_time(flowbus_memory_pressure[2m])) > 0
        labels: { severity: critical }
        annotations:
          summary: '{{ $labels.instance }} is near its memory limit.'
          description: It refuses assured messages and tasks, and may hold publishers. Add consumers or memory.

      - alert: FlowbusDeadLetters
        expr: sum without (worker) (increase(flowbus_mailbox_dead_total[10m])) > 0
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.instance }} has new dead letters: {{ $labels.kind }}.'
          description: List them with "flowbus dlq ls". Replay them once the cause is fixed.

      - alert: FlowbusBreakerOpen
        expr: sum without (worker) (flowbus_breakers_open) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: 'A circuit breaker on {{ $labels.instance }} stays open.'
          description: The handler of a consumer keeps failing. "flowbus dlq ls" may show its errors.

      - alert: FlowbusAgentIdContested
        # A single replacement is normal when an agent restarts.
        expr: sum without (worker) (increase(flowbus_agents_replaced_total[5m])) > 3
        labels: { severity: warning }
        annotations:
          summary: 'Agents on {{ $labels.instance }} compete for one agentId.'
          description: The log of the node names the agentId. Give each agent its own.

      - alert: FlowbusLatencyHigh
        expr: histogram_quantile(0.99, sum without (worker) (rate(flowbus_door_to_socket_seconds_bucket[5m]))) > 0.05
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: 'Over 1 % of the messages spend more than 50 ms in {{ $labels.instance }}.'
          description: Look for slow agents and busy shards with "flowbus top".

      - alert: FlowbusLongTurns
        expr: rate(flowbus_long_turns_total[5m]) > 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: 'Shard {{ $labels.worker }} of {{ $labels.instance }} often takes over 10 ms for a cycle.'
          description: The machine may lack processor time, or its disk may be slow. The log names very long turns.
