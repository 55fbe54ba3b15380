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
  # A Secret with the key POSTHASTE_SECRET. Default: the release's name.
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
  # If true, a pod stays pending rather than share a topology domain with another.
  required: false
  topologyKey: kubernetes.io/hostname
nodeSelector: {}
tolerations: []
podAnnotations: {}

# The URL of an Ingress. Default: that of the HTTP Service.
publicUrl: ""
# Further settings, as in POSTHASTE_LOG: json.
env: {}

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
  size: 50Gi
  className: ""
  # A claim of your own, in place of size and className.
  existingClaim: ""
  # Runs a pod from which `kubectl cp` can fetch the backups.
  reader: false

# Needs the Prometheus Operator.
monitoring:
  enabled: false
  # A Secret with the keys `token` and `ca.crt`. Default: the release's name with `-metrics`.
  secretName: ""
  # The labels by which your Prometheus selects its monitors and rules.
  labels: {}
