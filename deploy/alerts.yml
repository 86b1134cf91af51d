# Alert rules for Prometheus. Name this file under `rule_files`, and scrape the nodes of one mesh as one job.
groups:
  - name: gossamer
    rules:
      # The other members report it, so a node that was stopped in order does not fire it.
      - alert: GossamerMemberDown
        expr: max by (job) (gossamer_members{state="down"}) > 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "Members of {{ $labels.job }} that crashed or are unreachable: {{ $value }}."
          description: "`gossamer members` names them. Start them again, or run `gossamer retire` for one that will not return."

      - alert: GossamerMeshUnreachable
        expr: max by (job) (up) == 0 and on (job) last_over_time(gossamer_node_info[1d])
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "No node of {{ $labels.job }} answers Prometheus."
          description: "Check that the nodes run with `--web`, and the errors on the page of targets."

      # Not `increase`, which would miss damage that a node finds before its first scrape.
      - alert: GossamerDataLost
        expr: |
          gossamer_events_total{event=~"state.lost|state.damaged|writes.lost"} > 0
          unless gossamer_events_total == gossamer_events_total offset 10m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} reported {{ $labels.event }}."
          description: "Writes were undone, or records on disk are damaged. Read the node's log, and check its disk."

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

      - alert: GossamerTasksFailing
        expr: |
          sum by (job, namespace, task) (rate(gossamer_tasks_finished_total{state=~"failed|rejected"}[15m]))
          / sum by (job, namespace, task) (rate(gossamer_tasks_finished_total{state!="canceled"}[15m])) > 0.1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: '{{ $value | humanizePercentage }} of the tasks {{ or $labels.task "that ended without an agent" }} fail.'
          description: "`gossamer task list --state failed` lists them."

      - alert: GossamerAgentErrors
        expr: |
          sum by (job, namespace, agent, capability) (rate(gossamer_agent_errors_total[5m]))
          / sum by (job, namespace, agent, capability) (rate(gossamer_agent_response_time_seconds_count[5m])) > 0.05
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value | humanizePercentage }} of the calls of {{ $labels.agent }}/{{ $labels.capability }} fail."
          description: "The logs of the agent's nodes have the exceptions."

      - alert: GossamerAgentUnavailable
        expr: max by (job, namespace, agent) (gossamer_agent_availability) == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The agent {{ $labels.agent }} accepts no work on any node."
          description: "`gossamer agents` shows its state."
