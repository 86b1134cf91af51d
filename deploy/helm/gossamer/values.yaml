image:
  repository: gossamer # no image is published: build the Dockerfile, and push it to your registry
  tag: "" # the chart's appVersion
  pullPolicy: IfNotPresent
  pullSecrets: [] # such as [{name: registry}]

program: "" # a file or module with your agents, or a crew, as for `gossamer run`. Without one, the nodes only keep data
args: [] # more options of the node, such as [--archive, "postgresql://db/mesh"]
env: [] # as in a container
envFrom: []

# The content of the file for --config, such as {state: {blob_bytes_max: 8Gi}}. A change replaces the pods.
# The chart's own options win over it. It becomes a ConfigMap, so pass passwords through env or envFrom.
config: {}

replicas: 3 # three keep a task safe while one is lost
mesh: default # an invitation brings its own
graceSeconds: 10 # for running steps and calls when a pod stops. Kubernetes waits 90 s more, for the hand-over

# Whether a pod is ready only after the warm-ups of its agents, so that a rollout waits for them.
# Pods start one at a time, so leave it off if a warm-up needs another pod.
waitForAgents: false

# A Secret with the keys `secret` and `web-tokens`. Without it, `helm install` creates one, and upgrades keep it.
# Set it if you apply the output of `helm template`, as Argo CD does: that has a new secret each time.
existingSecret: ""
merge: false # true for one rollout, to change the secret. Otherwise a pod whose volume has another secret does not start

# A Secret with the key `invite`, from `gossamer invite NAME --replicas N`. Pods then join by it, and not by the secret.
# N has to cover the most pods, times the processes of a crew. With the release as NAME, nodes are called as their pods.
invitationSecret: ""
keepSecret: false # true while a running mesh changes to invitations, until `gossamer admin close`

ports:
  mesh: 17470
  web: 8088 # the probes, /metrics and the page
clusterDomain: cluster.local
ipv6: false # whether the first address of a pod is IPv6

storage:
  size: 10Gi
  className: "" # the cluster's default

# Prometheus has to scrape the pods, and prometheus-adapter has to offer their gauges as custom metrics.
# On a running release, enable it as docs/operations/containers.md shows. Otherwise the count drops to one pod.
autoscaling:
  enabled: false
  minReplicas: 3
  maxReplicas: 10
  waitingTasksPerPod: 20 # the mean that is aimed at
  runningTasksPerPod: 8 # the same; it keeps pods that are busy while nothing waits

resources:
  requests: {cpu: 100m, memory: 256Mi}
serviceAccountName: "" # an existing account
automountServiceAccountToken: false # true if your agents call the API of Kubernetes
podAnnotations: {}
podLabels: {}
affinity: {}
nodeSelector: {}
tolerations: []
volumes: [] # more of them, for example with the password of a database
volumeMounts: []
