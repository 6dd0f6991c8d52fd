# The manual is docs/operate/kubernetes.md.

# The name of the StatefulSet and the Service, and the prefix of all other names. It cannot change after the
# installation. The default is the release's name, which stands for it below. A subchart adds its own name, as
# in shop-decree, unless its nodes already have the release's name.
fullnameOverride: ""
# For the condition of a parent chart. With "helm template", a subchart adds its name only if this is set.
# enabled: true

# Required: an image of this chart's version, such as registry.example.com/decree:VERSION.
image: ""
imagePullSecrets: [] # such as [{name: registry}]

# 3, 5 or 7. Before you lower it, remove the highest nodes with "decree cluster remove".
replicas: 3

# By default the chart creates a certificate authority in the Secret RELEASE-ca, and an init container
# issues each pod's certificate. To use other certificates, set issuerRef or existingSecret.
tls:
  # A cert-manager issuer that fills in ca.crt, such as {kind: Issuer, name: decree}. Anyone who can
  # request its certificates can act as a node, so do not share it with other applications.
  issuerRef: {}
  # A Secret with ca.crt, tls.crt and tls.key. The certificate needs the node role, and the host names
  # that clients use, such as *.RELEASE.NAMESPACE.svc.
  existingSecret: ""
  # Set this if existingSecret instead has ca.pem, and node-POD.pem and node-POD.key for each pod.
  perNode: false
  # With existingSecret, registering participants needs a Secret with an operator's ca.crt, tls.crt and
  # tls.key. The nodes' certificates must then be valid for the host RELEASE-client.
  operatorSecret: ""
  # More DNS names for generated and cert-manager certificates, such as that of a load balancer.
  extraHosts: []
clusterDomain: cluster.local

# Participants in the format of "decree participant apply". Each install and upgrade registers them.
# Removing one here does not delete it from the cluster.
#   orders: {driver: postgres, dsn: "file:/etc/decree-secrets/databases/orders", raw_sql: true}
# Helm reads unquoted words such as no, on and y as booleans, and rounds large integers. The chart restores
# the name of a service's "no" setting, rejects numbers from 2^53 upwards, and warns about the rest.
participants: {}
# Or the text of such a file, which Helm leaves as it is: --set-file participantsFile=participants.yaml
participantsFile: ""

# The names of Secrets to mount. Each key becomes the file /etc/decree-secrets/SECRET/KEY.
secrets: []
# Environment variables for the nodes and the restore, in the format of a container's env and envFrom.
env: []
envFrom: []

# The text of the access file, which has token hashes and limits. A change restarts no pod.
access: ""

backup:
  # s3://BUCKET/PREFIX, or an absolute path at which to mount existingClaim. Empty disables backups.
  # Pass AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION and AWS_ENDPOINT_URL through envFrom,
  # or set up a web identity with serviceAccountAnnotations. If the store expects the bucket in the
  # host name, also pass AWS_S3_ADDRESSING_STYLE=virtual.
  # Pods that have all lost their volumes wait for a restore, unless settings.on_old_backups is warn.
  to: ""
  existingClaim: "" # a ReadWriteMany claim
  interval: 1h
  keep: 24

# Only "helm install" restores, and only if the release has no volumes.
restore:
  from: "" # a backup's URL or path, or its prefix or directory for the newest backup
  skew: 5m # see "decree snapshot restore --help"
  downFor: 0s # how long the old pods have been stopped; it shortens the wait for skew

metrics:
  # Opens port 7501. It has no authentication, and also serves profiles and changes log levels.
  enabled: false
  # The NetworkPolicy peers that may connect to that port.
  from:
    - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}
  # These need the Prometheus Operator. The rules cover all releases, so enable them in only one.
  serviceMonitor: false
  alertRules: false
  labels: {} # by which your Prometheus selects the two objects

# Other settings from docs/reference/configuration.md, such as {retention: 7d}.
settings: {}

# Kubernetes does not let you change these after the installation.
storage:
  size: 20Gi
  className: ""
  accessMode: ReadWriteOncePod # use ReadWriteOnce if the volumes do not come from a CSI driver

resources:
  requests: {cpu: "1", memory: 1Gi}
  limits: {memory: 2Gi}

# The user of all pods. It owns the files on the volumes, so choose it before the installation.
user:
  uid: 65532
  gid: 65532
  assigned: false # leaves both to the platform, as OpenShift requires

# Requires a different machine for each pod. Turn it off only for a trial.
separateMachines: true
nodeSelector: {}
tolerations: []
priorityClassName: ""
podLabels: {} # for the nodes and the jobs' pods
podAnnotations: {} # for the nodes
jobAnnotations: {} # for the jobs and their pods, such as {linkerd.io/inject: disabled}
serviceAccountAnnotations: {}
