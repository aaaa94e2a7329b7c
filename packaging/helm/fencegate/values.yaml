# docs/kubernetes.md in fencegate's repository explains these values.

# No image is published. Build it, and push it to your registry.
image:
  repository: fencegate
  # If empty, the chart's version.
  tag: ""
  # sha256:…, in place of the tag.
  digest: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# The configuration of fencegate, with its own keys (docs/configuration.md). The chart adds `store.path`,
# `store.active`, `admin` and `reload_on_change`. Without listeners, the gate refuses all requests on port 8080.
# A file /secrets/NAME/KEY is the key KEY of the Secret NAME; the chart mounts it.
config: {}
#  store:                          # leave it out for one gate with a volume
#    kind: etcd
#    endpoints: ["http://etcd-0.etcd:2379", "http://etcd-1.etcd:2379", "http://etcd-2.etcd:2379"]
#    prefix: /fencegate/orders/
#  listeners:
#    - name: orders
#      bind: ":8080"
#      s3: { domains: [fencegate] }   # for S3: each host name that clients use
#      upstream: { url: "http://store:9000" }
#      rules:
#        - name: bucket
#          match: { path: "/{bucket}/{*key}" }
#          resource: "bucket/{bucket}"
#          token: { header: Fencing-Token }
#          drain_timeout: 105s       # with etcd: longer than the wait after a gate's failure

# The text of a file for a gate on a host, as `fencegate init` writes it: --set-file configFile=fence.yaml. The chart
# replaces the host's addresses and paths, and its notes say how to copy the secrets. A key of `config` replaces that of the file.
configFile: ""

# The number of gates. If left out, 1 with a volume and 3 with etcd.
replicas: null

# The volume for the marks, unless they are in etcd. `helm uninstall` keeps it.
volume:
  size: 1Gi
  # If left out, the cluster's default class.
  storageClass: null
  # ReadWriteOncePod is stricter, but needs a CSI driver.
  accessMode: ReadWriteOnce
  # A PersistentVolumeClaim of your own.
  existingClaim: ""

# Copies the marks from their earlier place, while `replicas` is 0: `claim: NAME`, or `store:` as in the configuration.
# From a host: --set-file importMarks.export=FILE, with a file of `fencegate store export`.
importMarks: {}

admin:
  # A Secret with the token of the admin address. If empty, the chart makes one. Set it if you use `helm template`,
  # Argo CD or another tool that can't read the cluster: each run would make another token.
  existingSecret: ""
  secretKey: token
  # With config.admin.tls.client_ca_file: the options with which the probes run `fencegate health`.
  healthOptions: []

# Runs `fencegate check` in a pod before each upgrade. A wrong configuration or image then changes nothing.
# Before a rollback, a pod checks that it doesn't both restart the gates and rename resources.
# Before an install or upgrade, a pod looks in the image for the paths of the configuration that the chart doesn't mount.
checkBeforeUpgrade: true

# While no gate is ready, lets one upgrade both restart the gates and rename resources. Set it only if no token from before can come again.
renameWhileDown: false

# Until when a gate that has lost etcd gets new connections. Kubernetes can't fall back to gates that aren't ready.
#   ready      until its lease ends. If all gates lose etcd, nobody can connect after owner_ttl
#   store      until it notices that it can't save marks. If all gates lose etcd, nobody can connect after that, not even a present holder
#   unfenced   always, so that SQL work without a lock goes on. If one gate loses etcd, its share of the locked work fails
readiness: ready

# If left out, drain_delay and shutdown_timeout together, and 5 more.
terminationGracePeriodSeconds: null

service:
  type: ClusterIP
  annotations: {}
  # Further fields of the Service's spec, such as externalTrafficPolicy or ipFamilyPolicy.
  spec: {}

# Lets a drain of nodes take one gate at a time.
disruptionBudget: true

networkPolicy:
  # Only the gates, the store's own pods and `alsoFrom` may connect to these pods.
  stores: []
  #  - podSelector: { matchLabels: { app: store } }
  #    namespace: storage          # if left out, that of the gates
  #    alsoFrom: []                # as `from` in a NetworkPolicy
  # Who may connect to the gates. Both lists are as `from` in a NetworkPolicy.
  gates:
    enabled: false
    # To the listeners. If empty, everybody.
    clients: []
    # To the admin address. If empty, only the pod's own node.
    admin: []

serviceAccount:
  create: true
  name: ""
  annotations: {}
rbac:
  # For each entry of config.locks with kubernetes://NAMESPACE: the right to read the Leases there.
  create: true

monitoring:
  # For the Prometheus Operator.
  podMonitor:
    enabled: false
    labels: {}
    interval: 30s
    # With config.admin.tls.
    tlsConfig: {}
  # The alerts and the board cover all gates that Prometheus knows, so one release with them is enough.
  prometheusRule:
    enabled: false
    labels: {}
    # The address of your copy of fencegate's repository, such as https://git.example.com/fencegate/blob/main. The alerts
    # then link to their runbooks there.
    manualUrl: ""
  # A ConfigMap for Grafana's sidecar.
  dashboard:
    enabled: false
    labels: { grafana_dashboard: "1" }

# A gate that is killed for its memory has crashed, and new holders then wait. So there is no limit by default.
resources:
  requests: { cpu: 100m, memory: 64Mi }

podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }

# These have the same meaning as in a pod.
env: []
extraVolumes: []
extraVolumeMounts: []
podAnnotations: {}
podLabels: {}
priorityClassName: ""
nodeSelector: {}
tolerations: []
affinity: {}
# If empty, several gates are spread over nodes and zones where that is possible.
topologySpreadConstraints: []

# The name of the Service and of most other objects. If empty, RELEASE-fencegate.
fullnameOverride: ""
