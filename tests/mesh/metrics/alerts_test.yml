# For `promtool test rules`. The job "ill" has every trouble, and "well" is just short of each. One value a minute.
rule_files: [../../../deploy/alerts.yml]
tests:
  - interval: 1m
    input_series:
      - {series: 'gossamer_members{job="ill", instance="a", state="down"}', values: 0x10 1x30}
      - {series: 'gossamer_members{job="well", instance="a", state="down"}', values: 0x40}
      - {series: 'gossamer_members{job="well", instance="a", state="left"}', values: 1x40}
      - {series: 'gossamer_members{job="well", instance="a", state="retired"}', values: 1x40}
      - {series: 'gossamer_node_info{job="ill", instance="a"}', values: 1x40}
      - {series: 'gossamer_node_info{job="well", instance="a"}', values: 1x40}
      - {series: 'up{job="ill", instance="a"}', values: 1x40}
      - {series: 'up{job="well", instance="a"}', values: 1x40}
      - {series: 'up{job="well", instance="stopped"}', values: 1x10 0x30}
      - {series: 'up{job="not ours", instance="a"}', values: 0x40}
      - {series: 'up{job="dark", instance="a"}', values: 1x10 0x30}
      - {series: 'gossamer_node_info{job="dark", instance="a"}', values: 1x10 stale}
      - {series: 'gossamer_disk_writable{job="ill", instance="a"}', values: 1x36 0 1x3}
      - {series: 'gossamer_disk_writable{job="well", instance="a"}', values: 0x30 1x10}
      - {series: 'gossamer_events_total{job="ill", instance="a", event="state.damaged"}', values: _x35 1x5}
      - {series: 'gossamer_events_total{job="well", instance="a", event="state.damaged"}', values: 0x10 1x30}
      - {series: 'gossamer_events_total{job="ill", instance="a", event="loop.held"}', values: 0+1x40}
      - {series: 'gossamer_events_total{job="well", instance="a", event="loop.held"}', values: 0x35 1x5}
      - {series: 'gossamer_queue_fill_ratio{job="ill", instance="a", queue="disk"}', values: 0.9x40}
      - {series: 'gossamer_queue_fill_ratio{job="well", instance="a", queue="disk"}', values: 0.5x37 1x3}
      - {series: 'gossamer_messages_dropped_total{job="ill", instance="a", reason="expired"}', values: 0+1x40}
      - {series: 'gossamer_messages_dropped_total{job="well", instance="a", reason="expired"}', values: 0x37 9x3}
      - {series: 'gossamer_task_queue_length{job="ill", instance="a"}', values: 5x40}
      - {series: 'gossamer_task_queue_length{job="well", instance="a"}', values: 5x40}
      - {series: 'gossamer_tasks_running{job="ill", instance="a"}', values: 0x40}
      - {series: 'gossamer_tasks_running{job="well", instance="a"}', values: 0x40}
      - {series: 'gossamer_task_processing_time_seconds_count{job="ill", instance="a", task="t"}', values: 7x40}
      - {series: 'gossamer_task_processing_time_seconds_count{job="well", instance="a", task="t"}', values: 0+1x40}
      - {series: 'gossamer_tasks_finished_total{job="ill", instance="a", task="t", state="completed"}', values: 0+8x40}
      - {series: 'gossamer_tasks_finished_total{job="well", instance="a", task="t", state="completed"}', values: 0+10x40}
      - {series: 'gossamer_tasks_finished_total{job="ill", instance="a", task="t", state="failed"}', values: 0+1x40}
      - {series: 'gossamer_tasks_finished_total{job="well", instance="a", task="t", state="failed"}', values: 0+1x40}
      - {series: 'gossamer_agent_response_time_seconds_count{job="ill", instance="a", agent="a"}', values: 0+10x40}
      - {series: 'gossamer_agent_response_time_seconds_count{job="well", instance="a", agent="a"}', values: 0+25x40}
      - {series: 'gossamer_agent_errors_total{job="ill", instance="a", agent="a"}', values: 0+1x40}
      - {series: 'gossamer_agent_errors_total{job="well", instance="a", agent="a"}', values: 0+1x40}
      - {series: 'gossamer_agent_refusals_total{job="ill", instance="a", agent="hangs"}', values: 0+1x40}
      - {series: 'gossamer_agent_slots_used{job="ill", instance="a", agent="hangs"}', values: 1x40}
      - {series: 'gossamer_agent_response_time_seconds_count{job="ill", instance="a", agent="hangs"}', values: 1x40}
      - {series: 'gossamer_agent_refusals_total{job="well", instance="a", agent="a"}', values: 0+1x40}
      - {series: 'gossamer_agent_slots_used{job="well", instance="a", agent="a"}', values: 1x40}
      - {series: 'gossamer_agent_refusals_total{job="well", instance="a", agent="closed"}', values: 0+1x40}
      - {series: 'gossamer_agent_slots_used{job="well", instance="a", agent="closed"}', values: 0x40}
      - {series: 'gossamer_agent_availability{job="ill", instance="a", agent="a"}', values: 0x40}
      - {series: 'gossamer_agent_availability{job="well", instance="a", agent="a"}', values: 0x40}
      - {series: 'gossamer_agent_availability{job="well", instance="b", agent="a"}', values: 1x40}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 40m
        exp_samples:
          - {labels: '{alertname="GossamerMemberDown", job="ill"}', value: 1}
          - {labels: '{alertname="GossamerMeshUnreachable", job="dark"}', value: 1}
          - {labels: '{alertname="GossamerDiskNotWritable", job="ill"}', value: 1}
          - {labels: '{alertname="GossamerDataLost", job="ill"}', value: 1}
          - {labels: '{alertname="GossamerQueueAlmostFull", job="ill"}', value: 1}
          - {labels: '{alertname="GossamerMessagesDropped", job="ill"}', value: 1}
          - {labels: '{alertname="GossamerEventLoopBlocked", job="ill"}', value: 1}
          - {labels: '{alertname="GossamerTasksNotStarting", job="ill"}', value: 1}
          - {labels: '{alertname="GossamerTasksFailing", job="ill"}', value: 1}
          - {labels: '{alertname="GossamerAgentErrors", job="ill"}', value: 1}
          - {labels: '{alertname="GossamerAgentStuck", job="ill"}', value: 1}
          - {labels: '{alertname="GossamerAgentUnavailable", job="ill"}', value: 1}
