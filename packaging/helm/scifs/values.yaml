# docs/operations/containers.md explains these values.

image:
  # `cargo xtask package` builds the image. Push it to your registry, or import it on every machine.
  repository: localhost/scifs
  # The default is the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# The memory that each node donates, in Mi or Gi.
memory: 1Gi
# Added to `memory` for the container's request and limit. The daemon itself needs up to 128Mi.
memoryOverhead: 256Mi
# There is no CPU limit, because a throttled node can lose its lease.
cpuRequest: 250m

# No node starts until this many pods exist. Set it to more than half of the nodes, or with `stateHostPath` to
# all of them.
minNodes: 1

# The file system is mounted on the subdirectory dsm of this directory of each machine. Each release needs
# its own.
hostPath: /run/scifs-volume
# A directory of each machine for checkpoints. Without it, the files end with the last pod.
stateHostPath: ""

# A Secret whose key `secret` has at least 32 random bytes. By default the chart generates one.
existingSecret: ""

# More options of scifs(8), such as `replicas: 2` or `metrics: 0.0.0.0:9100`.
options:
  allow_other: true
  # The users besides root that may use the fast path, as UID:UID:... or all. This one runs the example.
  fast_path_users: "65532"

port: 7000
hostNetwork: false

# A node that is killed before it has handed over its pages loses them, so the default is a year.
terminationGracePeriodSeconds: 31536000
# RollingUpdate replaces one node at a time. With OnDelete, you choose when to replace each.
updateStrategy: RollingUpdate

nodeSelector: {}
affinity: {}
tolerations: []
priorityClassName: ""
podAnnotations: {}

# The indexed Job that `helm test` runs.
example:
  pods: 3
