# Put text in quotes if YAML could take it for a number or a boolean, such as "1.10", "0700" or "off".

# The programs of Redoubt, as packaging/container/Containerfile makes them.
image:
  repository: redoubt
  # The chart's appVersion by default.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# The placement and identity of all pods. Each of these keys also works under `journal`, `cells` and `admin`. There, each key of a map
# replaces that key of the common map, as a whole. A list, or a name that is not empty, replaces the common one. The chart's own labels stay.
podLabels: {}
podAnnotations: {}
nodeSelector: {}
tolerations: []
# A podAntiAffinity replaces the rule of `antiAffinity`.
affinity: {}
# Without this key, nodes and cells are spread over the zones as far as they fit. A constraint without a labelSelector counts the pods of its
# own StatefulSet. [] spreads nothing.
# topologySpreadConstraints: []
priorityClassName: ""
# An existing ServiceAccount, such as one with workload identity for the archive. Only the cells need that.
serviceAccountName: ""
# runAsUser, runAsGroup and fsGroup are 10001 by default. On OpenShift, set all three to "".
podSecurityContext: {}

# The administrator's pod and the bootstrap Job.
admin: {}

# The name of the cluster's domain, which the addresses of the journal nodes end in.
clusterDomain: cluster.local
# How long DNS caches may keep a pod's former address. A new node or standby is not ready before that time has passed.
dnsCacheSeconds: 30
# true also accepts clients and probes over IPv6. Set it if the pods' first address is an IPv6 one.
ipv6: false

# Mutual TLS between all programs. Make the three Secrets before you install: docs/setup/helm.md has the commands.
tls:
  enabled: true
  # `enabled: false` needs this consent, because every pod of the cluster can then read and write all data at the nodes, without a password.
  allowPlaintext: false
  # The default name of a Secret is that of the Service, with -node-tls, -cell-tls, -admin-tls or -front-tls.
  secrets:
    node: ""
    cell: ""
    admin: ""
    front: ""
  # The keys in each Secret. cert-manager writes ca.crt, tls.crt and tls.key.
  keys:
    ca: ca.pem
    cert: cert.pem
    key: key.pem

journal:
  # An odd number. How to add nodes later: docs/run/members.md.
  nodes: 3
  # The nodes that releases in other clusters run, host:port each. The total must then be odd: docs/automate/kubernetes.md.
  otherNodes: []
  # Whether this release makes the new nodes one cluster. With otherNodes, leave it on in one release only.
  bootstrap: true
  # true lets an upgrade create the cluster although the release has no bootstrap volume. Wiped nodes would become an empty cluster.
  bootstrapOnUpgrade: false
  # The bootstrap Job's volume. It holds one line, which says that the cluster exists.
  bootstrapStorage: 1Gi
  # storageClass by default. Name another class if that one has only a static volume for each node.
  bootstrapStorageClass: ""
  storage: 20Gi
  storageClass: ""
  # required: never two nodes on one host. preferred: only if there is no other host.
  antiAffinity: required
  # Whether a journal's leader moves to a node in the serving cell's zone. With otherNodes, give all releases the same value.
  # Pods take their zone from the label topology.kubernetes.io/zone of their host, which needs Kubernetes 1.35 or later.
  leaderPlacement: true
  resources:
    requests:
      cpu: 500m
      memory: 512Mi
  # Further arguments of redoubt-journal.
  args: []

cells:
  # false installs only the journal nodes, for cells that the operator runs.
  enabled: true
  # One serves, the others stand by.
  count: 2
  # Further cells that serve current reads and never take over. They have the settings below, and the Service of readService.
  readReplicas: 0
  # The Secret whose key `password` the servers and replays require. The value must have no final newline and no byte order mark.
  passwordSecret: ""
  # true lets the cells run without passwordSecret and without the servers' protected mode. Every pod of the cluster can then use the data.
  allowNoPassword: false
  # A Secret with another password that the servers accept too. docs/setup/helm.md shows how to change the password with it.
  secondPasswordSecret: ""
  # true lets the proxy see that its server has stopped, so a standby takes over within 5 s instead of 22 s.
  # The server can then read the files of the other containers, including the cell's certificate.
  shareProcessNamespace: false
  # For the server's own dataset, for one that is made into a new base, and for one that is kept after a failure.
  storage: 20Gi
  storageClass: ""
  antiAffinity: required
  server:
    image: docker.io/library/redis:8.2-bookworm
    command: redis-server
    # The paths of modules, such as /usr/local/lib/redis/modules/rejson.so. Both images need them: compaction loads them too.
    modules: []
    # Further arguments, such as [--maxmemory, 4gb]. The server must not write an append-only file: that is the journal's work.
    args: []
    resources:
      requests:
        cpu: 500m
        memory: 1Gi
  replay:
    # Further arguments of redoubt-replay, such as --archive=s3://bucket/path.
    args: []
    # Sources of variables, such as a secretRef with the credentials of an object store.
    envFrom: []
    # A compaction may hold a copy of the dataset here. Without a request or limit for memory, the replay requests as much as the
    # server. With three cells or more, it requests 256Mi.
    resources:
      requests:
        cpu: 100m
  proxy:
    args: []
    resources:
      requests:
        cpu: 500m
        memory: 256Mi

# A proxy in the application's own pod, which keeps its connections open while cells come and go (docs/setup/front.md).
front:
  # true adds a ConfigMap with the patch for an application's Deployment.
  enabled: false
  # The application connects to this port of localhost.
  port: 6379
  resources:
    requests:
      cpu: 50m
      memory: 32Mi

# The Service that applications connect to. Any cell that is ready takes their connections.
service:
  type: ClusterIP
  port: 6379
  annotations: {}

# The Service of the read replicas, if there are any. Its name ends in -reads.
readService:
  type: ClusterIP
  port: 6379
  annotations: {}
