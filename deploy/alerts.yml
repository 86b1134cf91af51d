# Alert rules for Prometheus. Name this file under `rule_files`, and scrape the nodes of one mesh as one job.
groups:
  - name: gossamer
    rules:
      # The other members report it, so a node that was stopped in order does not fire it. One without a disk, such as
      # a bridge, fires it until another member has its name, or until it is forgotten after 30 minutes.
      - alert: GossamerMemberDown
        expr: max by (job) (gossamer_members{state="down"}) > 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "Members of {{ $labels.job }} that crashed or are unreachable: {{ $value }}."
          description: "`gossamer members` names them. Start them again, or run `gossamer retire` for one that will not return."

      # A job is a mesh if a node of it has answered in the last day, or if its targets are down since this alert began.
      - alert: GossamerMeshUnreachable
        expr: |
          group by (job) (
            last_over_time(gossamer_node_info[1d])
            or up == 0 and on (job) last_over_time(ALERTS{alertname="GossamerMeshUnreachable"}[1d])
          )
          unless on (job) up == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "No node of {{ $labels.job }} answers Prometheus."
          description: "Check that the nodes run with `--web`, and the errors on the page of targets."

      # A disk that is nearly full takes some writes, so one scrape that finds it failing counts.
      - alert: GossamerDiskNotWritable
        expr: min_over_time(gossamer_disk_writable[5m]) == 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} cannot write to its disk."
          description: "`gossamer doctor` shows the error. Free disk space there; the node then continues by itself."

      - alert: GossamerDiskAlmostFull
        expr: gossamer_disk_free_bytes < clamp_max(gossamer_disk_size_bytes / 5, 5 * 2^30)
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "The disk of {{ $labels.instance }} has only {{ $value | humanize1024 }}B free."
          description: "Free space or enlarge the volume. `gossamer blob list` shows the largest blobs."

      # `increase` alone misses damage that a node finds while it starts. So the second part compares with the last
      # earlier value, if there is one, and the third covers a restart after which the counter has its former value.
      - alert: GossamerDataLost
        expr: |
          increase(gossamer_events_total{event=~"state.lost|state.damaged|writes.lost"}[10m]) > 0
          or (
            max_over_time(gossamer_events_total{event=~"state.lost|state.damaged|writes.lost"}[10m]) > 0
            unless max_over_time(gossamer_events_total{event=~"state.lost|state.damaged|writes.lost"}[10m])
              == last_over_time(gossamer_events_total{event=~"state.lost|state.damaged|writes.lost"}[1d] offset 10m)
          )
          or (
            gossamer_events_total{event=~"state.lost|state.damaged|writes.lost"} > 0
            and on (job, instance) resets(gossamer_cpu_usage_seconds_total[10m]) > 0
          )
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} reported {{ $labels.event }}."
          description: "Writes were undone, or records on disk are damaged. Read the node's log, and check its disk."

      # Only voters have the first series. A cut-off voter alone does not fire it, since a majority then has a leader.
      - alert: GossamerVotersCannotDecide
        expr: |
          max by (job) (gossamer_consensus_has_leader) == 0
          or max by (job) (gossamer_consensus_groups) > 1
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "The voters of {{ $labels.job }} have no leader, or were founded twice: locks, leaders and kv fail."
          description: "`gossamer doctor` names the missing voters, and the remedy."

      # Certificates are renewed when three quarters of their time remain. By default this fires 3.5 days before the end.
      - alert: GossamerCertificateExpiring
        expr: min by (job) (gossamer_certificate_remaining_seconds < gossamer_certificate_lifetime_seconds / 2)
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "Certificates of {{ $labels.job }} are not renewed, and members lose their links in {{ $value | humanizeDuration }}."
          description: "Start or invite a node with the role admin. `gossamer doctor` names those that the mesh has."

      - alert: GossamerQueueAlmostFull
        expr: gossamer_queue_fill_ratio > 0.8
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The queue {{ $labels.queue }} of {{ $labels.instance }} is at {{ $value | humanizePercentage }} of its limit."
          description: "The reference of metrics describes the queue, and what happens at its limit."

      - alert: GossamerMessagesDropped
        expr: rate(gossamer_messages_dropped_total[5m]) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} keeps dropping messages: {{ $labels.reason }}."
          description: "The node's log explains the reason."

      - alert: GossamerEventLoopBlocked
        expr: increase(gossamer_events_total{event="loop.held"}[10m]) > 3
        labels:
          severity: warning
        annotations:
          summary: "The event loop of {{ $labels.instance }} is often blocked for more than a second."
          description: "Other members may declare it down. Move long work to a thread, or give the node more processor time."

      - alert: GossamerTasksNotStarting
        expr: |
          sum by (job) (gossamer_task_queue_length) > 0
          unless sum by (job) (gossamer_tasks_running) > 0
          unless sum by (job) (rate(gossamer_task_processing_time_seconds_count[5m])) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Tasks of {{ $labels.job }} wait for an agent, and none runs."
          description: "`gossamer task list` shows why. Start a node whose agent offers them."

      # Here and in the next rule the range is longer than `for`, or the failures of rare work would never fire them.
      - alert: GossamerTasksFailing
        expr: |
          sum by (job, namespace, task) (rate(gossamer_tasks_finished_total{state=~"failed|rejected"}[1h]))
          / sum by (job, namespace, task) (rate(gossamer_tasks_finished_total{state!="canceled"}[1h])) > 0.1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ $value | humanizePercentage }} of the tasks {{ if $labels.task }}{{ $labels.namespace }}/{{ $labels.task }}{{ else }}that ended without an agent{{ end }} failed in the last hour.'
          description: "`gossamer task list --state failed` lists them."

      - alert: GossamerAgentErrors
        expr: |
          sum by (job, namespace, agent, capability) (rate(gossamer_agent_errors_total[1h]))
          / sum by (job, namespace, agent, capability) (rate(gossamer_agent_response_time_seconds_count[1h])) > 0.05
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value | humanizePercentage }} of the calls of {{ $labels.namespace }}/{{ $labels.agent }}/{{ $labels.capability }} failed in the last hour."
          description: "The logs of the agent's nodes have the exceptions."

      # An agent also refuses calls while it warms up, and those of callers that it does not allow. Then it uses no slot.
      - alert: GossamerAgentStuck
        expr: |
          sum by (job, namespace, agent, capability) (rate(gossamer_agent_refusals_total[10m])) > 0
          and on (job, namespace, agent) min_over_time(gossamer_agent_slots_used[10m]) > 0
          unless sum by (job, namespace, agent, capability) (rate(gossamer_agent_response_time_seconds_count[10m])) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.agent }}/{{ $labels.capability }} refuses calls, and answers none."
          description: "Its slots are in use. If a function hangs, restart its node. Otherwise raise `max_concurrency`, or add a node."

      # The series of an agent ends with its last node, so the agents of the last day count.
      - alert: GossamerAgentUnavailable
        expr: |
          group by (job, namespace, agent) (last_over_time(gossamer_agent_availability[1d]))
          unless on (job, namespace, agent) gossamer_agent_availability == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The agent {{ $labels.namespace }}/{{ $labels.agent }} accepts no work on any node."
          description: "`gossamer agents` shows its state. If you have removed the agent, silence this alert for a day."

      - alert: GossamerTaskPendingTooLong
        expr: max by (job) (gossamer_task_oldest_pending_seconds) > 900
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "A task of {{ $labels.job }} waits for an agent, and is {{ $value | humanizeDuration }} old."
          description: "`gossamer task list --open` shows why. Add a node whose agent offers it, or cancel it."

      - alert: GossamerTasksHeld
        expr: sum by (job) (gossamer_tasks_held) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Tasks of {{ $labels.job }} that are held: {{ $value }}."
          description: "`gossamer task list --held` lists them, and `gossamer task show` has the remedy."

      # Each member reports all routes. The range covers a bridge that is restarted, and fails again.
      - alert: GossamerRouteStopped
        expr: max by (job, route) (max_over_time(gossamer_bridge_state{state="stopped"}[2m])) > 0
        for: 3m
        labels:
          severity: critical
        annotations:
          summary: "The route {{ $labels.route }} has stopped."
          description: "`gossamer routes` shows the cause. Start it again, or forget it with `gossamer routes --dismiss`."

      - alert: GossamerRouteBlocked
        expr: max by (job, route) (gossamer_bridge_state{state="blocked"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The route {{ $labels.route }} delivers nothing."
          description: "`gossamer routes` shows what it waits for."

      # The next three need the metrics of the bridge itself: start it with `--web`.
      - alert: GossamerRouteLagging
        expr: max by (job, route) (gossamer_bridge_lag > 1000 and deriv(gossamer_bridge_lag[10m]) >= 0)
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} messages wait for the route {{ $labels.route }}, and it does not catch up."
          description: "Add workers for its target, or another bridge."

      # The second part finds a loss that a bridge has counted before its first scrape.
      - alert: GossamerRouteLostMessages
        expr: |
          increase(gossamer_bridge_messages_total{outcome="lost"}[10m]) > 0
          or (
            gossamer_bridge_messages_total{outcome="lost"} > 0
            unless last_over_time(gossamer_bridge_messages_total{outcome="lost"}[1d] offset 10m)
          )
        labels:
          severity: critical
        annotations:
          summary: "The route {{ $labels.route }} has lost messages."
          description: "The log of {{ $labels.instance }} has the reason."

      - alert: GossamerRouteRejectsMessages
        expr: increase(gossamer_bridge_messages_total{outcome="rejected"}[30m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "The route {{ $labels.route }} has rejected messages."
          description: "They are among the dead letters of its broker. The log of {{ $labels.instance }} has the reason."

      - alert: GossamerAdapterDown
        expr: gossamer_adapter_up == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot use the {{ $labels.kind }} {{ $labels.url }}."
          description: "`gossamer doctor` there shows the error, and the remedy."

      # A busy node always has some unsent rows, but it also sends some.
      - alert: GossamerArchiveBehind
        expr: gossamer_archive_unsent > 10000 or (gossamer_archive_unsent > 0 unless rate(gossamer_archive_rows_sent_total[5m]) > 0)
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has not sent {{ $value }} rows to its database."
          description: "`gossamer doctor` there shows the state of the database."

      - alert: GossamerArchiveLostRows
        expr: increase(gossamer_archive_rows_lost_total[30m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} could not archive some tasks or calls."
          description: "Its log has the reason."
