# See docs/helm.md. values.schema.json rejects unknown keys.

image:
  repository: kvstore
  # Defaults to the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
# For example [{ name: registry-login }].
imagePullSecrets: []

# The minimum number of pods, 3 or more. Raising it adds pods, but lowering it never removes any.
# With 0, you set the number with `kubectl scale`.
minReplicas: 3

# The zones for leaders, best first, such as [us-east-1a, us-east-1b]. [] spreads the leaders over all zones,
# and null leaves the cluster's list as it is.
leaderZones: null

controller:
  # A small pod that enforces minReplicas, and prevents pods that lost their volumes from creating a second cluster.
  # Set to false if you may not create a Role, or if pods may not reach the Kubernetes API.
  enabled: true

# An existing Secret whose key `secret` authenticates the nodes to each other. Defaults to the name of
# the StatefulSet followed by `-cluster`.
clusterSecret: ""

# Each pod's data volume. Kubernetes rejects changes to these values after the installation.
persistence:
  size: 10Gi
  # Empty selects the default storage class.
  storageClass: ""

etcd:
  # Creates the cluster in etcd mode, which also serves the etcd v3 API on port 2379. The mode cannot
  # change after the installation. Every pod votes, so `minReplicas: 5` tolerates two failures.
  enabled: false

# Serves clients without authentication, so that anyone who can reach the pods has full access.
# A release needs either this value or tls.enabled.
insecure: false

tls:
  # Enables TLS and authentication. Needs either existingSecret or certManager.issuerRef.
  enabled: false
  # Set to false while you secure a running cluster, to also accept clients and peers without TLS. Needs insecure.
  required: true
  # A Secret with the keys tls.crt, tls.key and ca.crt.
  existingSecret: ""
  # A Secret with certificate revocation lists in the key ca.crl.
  crlSecret: ""
  # Set to `required` to reject a token or password that comes without a client certificate.
  clientCertificates: optional
  certManager:
    # For example { kind: Issuer, name: kvstore-ca }.
    issuerRef: {}
    # Names that clients use besides those of the Service, such as a load balancer's.
    extraDnsNames: []

encryption:
  # A Secret with the keys that encrypt the data volumes, each of 32 raw bytes.
  existingSecret: ""
  # The names of the keys in that Secret. The first encrypts, and all decrypt. To disable encryption, put `plaintext` first.
  keys: []

backup:
  # The target of scheduled backups: either an s3://, gs:// or az:// URL, or a ReadWriteMany volume claim.
  url: ""
  existingClaim: ""
  # A Secret whose keys become environment variables, such as AWS_ACCESS_KEY_ID.
  credentialsSecret: ""
  # A Secret whose key `key` holds the 32 bytes that encrypt the backups.
  encryptionKeySecret: ""
  # The interval, such as 1h. 0 disables the schedule, and "" leaves the cluster's schedule as it is.
  every: ""
  # Retention rules. If all are 0, every backup is kept.
  keep: { last: 0, hourly: 0, daily: 0, weekly: 0 }
  # How long continuous backup keeps restore points, such as 7d. 0 disables it, and "" leaves it as it is.
  continuous: ""
  # The interval between restore points, from 1s to 5m. "" leaves it as it is, which is initially 10s.
  pointEvery: ""
  # The size limit of /tmp, where backups stage SSTables. A restore needs space for the whole backup.
  stagingSize: 2Gi

# A Secret whose key `ca.crt` holds private CAs that outgoing connections trust besides the public ones.
extraCaSecret: ""

monitoring:
  # `operator` creates a PodMonitor and a PrometheusRule. `config` creates a ConfigMap for a Prometheus without the operator.
  prometheus: ""
  # Creates a ConfigMap with the Grafana dashboard.
  dashboard: false
  # The labels by which your Prometheus or Grafana selects these objects.
  labels: {}

# Node settings, as in application.yml. A change restarts the pods one at a time.
config:
  logging: { format: json }
  kvstore:
    cluster:
      # A pod that lost its volume rejoins automatically and copies the data from its peers.
      renew: auto
# Additional entries for the container's `env`, for example for settings that come from a Secret.
extraEnv: []

# A node sizes itself for the memory limit, up to 2 GB. Set config.kvstore.memory to use more.
resources:
  requests: { cpu: 500m, memory: 1Gi }
  limits: { memory: 1Gi }

# The Service for clients.
service:
  type: ClusterIP
  annotations: {}

serviceAccount:
  # For example, the cloud role that may write to the backup bucket.
  annotations: {}

# Covers kvstore.shutdown.timeout (20s), the preStop sleep, leadership transfer and the final flush.
terminationGracePeriodSeconds: 60
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
podAnnotations: {}
podLabels: {}
priorityClassName: ""
nodeSelector: {}
tolerations: []
# The pods prefer different hosts and zones. Add a podAntiAffinity to require that.
affinity: {}
