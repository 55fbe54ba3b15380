# For the `condition` of a chart that depends on this one. This chart ignores it.
enabled: true
# Objects are named RELEASE, or RELEASE-posthaste in a dependency. These replace `posthaste`, or the whole name.
# Under another name, the pods get new volumes.
nameOverride: ""
fullnameOverride: ""

# Remove the members of surplus pods before you lower this.
replicas: 3
# A volume opens only under the name with which it was created.
clusterName: orders
clusterDomain: cluster.local

image:
  repository: posthaste
  # Default: the chart's appVersion.
  tag: ""
  pullSecrets: []

security:
  # TLS and authentication. It cannot be changed here once the cluster exists.
  enabled: true
  # A Secret with the key POSTHASTE_SECRET. Default: the StatefulSet's name.
  secretName: ""

storage:
  size: 20Gi
  className: ""

resources:
  requests:
    cpu: 500m
    memory: 1Gi
  limits:
    memory: 1Gi

antiAffinity:
  # A pod stays pending rather than share a topology domain with another. Set it to false with fewer hosts than pods.
  required: true
  topologyKey: kubernetes.io/hostname
nodeSelector: {}
tolerations: []
podAnnotations: {}

# The URL of an Ingress. Default: that of the HTTP Service.
publicUrl: ""
# Further settings, as in POSTHASTE_LOG: json. They replace the chart's, but POSTHASTE_HTTP_NAMES adds to its names.
env: {}

rollout:
  # If true, a change restarts no pod, and reaches only those that you delete.
  paused: false

# Keeps the feature level from rising, so that an upgrade can be rolled back; 0 for no hold.
holdFeatureLevel: 0

restore:
  # With empty volumes, pod 0 waits for /var/lib/posthaste/restore.posthaste, and creates the cluster from it.
  backup: false
  # The id of the cluster whose volume snapshots the pods have, or `show` to log that id.
  volumes: ""

backup:
  enabled: true
  schedule: "17 2 * * *"
  # The number of verified backups to keep.
  keep: 7
  timeoutSeconds: 21600
  # Default: storage.size for each kept backup and for the next one. An existing claim keeps its size.
  size: ""
  className: ""
  # A claim of your own, in place of size and className.
  existingClaim: ""
  # Runs a pod from which `kubectl cp` can fetch the backups.
  reader: false

# Needs the Prometheus Operator, and kube-state-metrics for the alerts on backups.
monitoring:
  enabled: false
  # A Secret with the keys `token` and `ca.crt`. Default: the StatefulSet's name with `-metrics`.
  secretName: ""
  # The labels by which your Prometheus selects its monitors and rules.
  labels: {}
