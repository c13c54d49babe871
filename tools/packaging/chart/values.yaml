# See docs/kubernetes.md.

image:
  # Build tools/packaging/Dockerfile, and push the image to a registry of your own.
  repository: corelog
  # By default the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# Drain and remove the last node before lowering this.
replicas: 3

# Shards, and the memory budget of each node. Leave room above the budget for the page cache.
cores: 2
memory: 2GiB
resources:
  requests: {cpu: 2, memory: 4Gi}
  limits: {memory: 4Gi}

storage:
  size: 100Gi
  # By default the cluster's default class.
  className: ""

# Broker settings, which override those of the chart.
config: {}

# Each pod serves these on ports 8081 and 8082, behind the service NAME-http. They use the TLS and the users of the Kafka port.
schemaRegistry: {enabled: false}
httpGateway: {enabled: false}

# Makes this cluster a standby of another one. See docs/mirroring.md.
mirror:
  # The source's bootstrap brokers, separated by commas. Without them, no mirror runs.
  from: ""
  replicas: 2
  # An existing secret with the client properties source.properties and target.properties, and the files that they name.
  # It is mounted at /etc/corelog/mirror.
  secretName: ""
  # Further options of `corelog mirror`.
  extraArgs: []
  resources:
    requests: {cpu: 250m, memory: 512Mi}
    limits: {memory: 1Gi}

# Further options of `corelog start`, and variables in the format of a container's `env` and `envFrom`.
extraArgs: []
extraEnv: []
extraEnvFrom: []

# An existing service account, such as one that grants access to a bucket. Its token for the Kubernetes API is not mounted.
serviceAccountName: ""

# An existing secret whose key `secret` has at least 16 characters. By default the name of the StatefulSet and `-peer`.
peerSecretName: ""

tls:
  # An existing secret with tls.crt, tls.key and ca.crt. It turns on TLS for clients and between nodes.
  secretName: ""
  # A key of that secret with both the private key and the chain, such as tls-combined.pem. Only such a file is reloaded
  # without a restart.
  combinedKey: ""

sasl:
  # An existing secret with the key `password`. It turns on SCRAM-SHA-512 and ACLs, and needs TLS.
  secretName: ""
  # The super user, who is created with that password when the cluster forms.
  user: admin

# Spreads the pods over zones, and makes each zone a rack. Needs Kubernetes 1.35.
racksFromZones: false

# Whether each pod needs a machine of its own, or only prefers one.
requireSeparateMachines: true
nodeSelector: {}
tolerations: []

# The default profile of most container runtimes blocks io_uring, and the broker then uses epoll.
seccompProfile: {type: RuntimeDefault}

# How long a pod that is deleted waits for /safe-to-stop before it stops all the same.
safeToStopSeconds: 300

clusterDomain: cluster.local

networkPolicy:
  enabled: true
  # The peers that may reach the Kafka and HTTP ports, and the admin port. By default the pods of this namespace.
  clients: [{podSelector: {}}]
  monitoring: [{podSelector: {}}]

serviceMonitor:
  # Needs the Prometheus Operator.
  enabled: false
  interval: 15s
  labels: {}
