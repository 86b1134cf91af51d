image:
  repository: gossamer # no image is published: build the Dockerfile, and push it to your registry
  tag: "" # the chart's appVersion
  pullPolicy: IfNotPresent
  pullSecrets: [] # such as [{name: registry}]

program: "" # the file or module with your agents, as for `gossamer run`. Without one, the nodes only keep data
args: [] # more options of the node, such as [--archive, "postgresql://db/mesh"]
env: [] # as in a container

replicas: 3 # three keep a task safe while one is lost
mesh: default
graceSeconds: 10 # for running steps and calls when a pod stops. Kubernetes waits 90 s more, for the hand-over

# A Secret with the keys `secret` and `web-tokens`. Without it, `helm install` creates one, and upgrades keep it.
# Set it if you apply the output of `helm template`, as Argo CD does: that has a new secret each time.
existingSecret: ""

ports:
  mesh: 17470
  web: 8088 # the probes, /metrics and the page
clusterDomain: cluster.local
ipv6: false # whether the first address of a pod is IPv6

storage:
  size: 10Gi
  className: "" # the cluster's default

# Prometheus has to scrape the pods, and prometheus-adapter has to offer their gauges as custom metrics.
autoscaling:
  enabled: false
  minReplicas: 3
  maxReplicas: 10
  waitingTasksPerPod: 20 # the mean that is aimed at
  runningTasksPerPod: 8 # the same; it keeps pods that are busy while nothing waits

resources:
  requests: {cpu: 100m, memory: 256Mi}
podAnnotations: {}
nodeSelector: {}
tolerations: []
volumes: [] # more of them, for example with the password of a database
volumeMounts: []
