{{- with .Values.autoscaling }}
{{- if .enabled }}
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  {{- include "gossamer.metadata" $ | nindent 2 }}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: StatefulSet, name: {{ include "gossamer.name" $ }}}
  minReplicas: {{ .minReplicas }}
  maxReplicas: {{ .maxReplicas }}
  metrics: # each task is counted by one pod, so the mean is the mesh's total for each pod
    - type: Pods
      pods:
        metric: {name: gossamer_task_queue_length}
        target: {type: AverageValue, averageValue: "{{ int .waitingTasksPerPod }}"}
    - type: Pods
      pods:
        metric: {name: gossamer_tasks_running}
        target: {type: AverageValue, averageValue: "{{ int .runningTasksPerPod }}"}
  behavior:
    scaleDown:
      policies:
        - {type: Pods, value: 1, periodSeconds: 60}
{{- end }}
{{- end }}
