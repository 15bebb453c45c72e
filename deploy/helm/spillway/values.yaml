# The release's name is the name of the site.

# Required: the image that `deploy/package.sh image` builds, in a registry that the cluster can reach.
image: ""
# `amd64` or `arm64` keeps all pods on such nodes. Set it in a mixed cluster, unless the image is an index with both.
imageArch: ""
imagePullPolicy: ""
# The pods of jobs get these names too, so the Secrets must also exist in their namespaces.
imagePullSecrets: []
# The cluster's DNS domain, if it is not cluster.local.
clusterDomain: ""
# The site's pods run as user and group 65532. With false, the cluster must assign them, as OpenShift does.
fixedUser: true

# Settings of the site's own pods; those of jobs are in the engines' templates. `controller`, `store`, `web` and each
# engine accept the same keys. Their maps are merged into these by key, and their other values replace these.
podAnnotations: {}
podLabels: {}
priorityClassName: ""
nodeSelector: {}
tolerations: []
# Without `podAntiAffinity`, the pods of a component prefer different nodes.
affinity: {}
topologySpreadConstraints: []
# These two are merged into settings that pass the Pod Security level `restricted`.
podSecurityContext: {}
securityContext: {}
extraEnv: []
extraEnvFrom: []
extraVolumes: []
extraVolumeMounts: []
# Only controllers and engines have a service account.
serviceAccountAnnotations: {}

networkPolicy:
  # A job's pods accept connections only from pods of the same account.
  enabled: true
  # Further ingress rules for the pods of all jobs, such as one for Prometheus.
  ingress: []
  # With a list of egress rules, guests reach only these, DNS, the site and their account's pods. With null, anything.
  guestEgress: null

site:
  # These two are read only when the site is founded. With `proven`, each pod tests its GPUs before its job starts.
  trust: declared
  country: DE
  # Further flags of `federation init`, without spaces: ["--node-lease=2m"].
  initFlags: []
  # What peers may borrow, as for `federation site set --lend`: ["all=16"]. It also needs `engine.guestTemplate`.
  lend: []

engine:
  # Required: an existing namespace for the jobs. It must not be that of the release.
  namespace: ""
  # The GPUs of one node, such as h100:8. Without it, only jobs without GPUs run.
  declare: ""
  # The CPU architecture of its nodes, `amd64` or `arm64`; the default is `imageArch`. Its pods run only on such nodes.
  arch: ""
  # The highest CUDA version of their driver, and their compute capability, as texts: "13.0".
  cuda: ""
  computeCapability: ""
  # Jobs may request the GPUs of this many nodes, and as many pods without GPUs.
  maxNodes: 16
  # The GPUs' resource name, if it is not nvidia.com/gpu.
  gpuResource: ""
  # What a pod requests for each of its GPUs: {cpu: 12, memory: 120Gi, rdma/ib: 1}.
  perGpu: {}
  # The pod fields with further rights that this site's jobs may use: [ipcLock, hostPath].
  allowPodFields: []
  # A Job manifest with the settings of every pod, and the same for the jobs of peers.
  template: null
  guestTemplate: null
  # An existing namespace for the jobs of peers. The default is `namespace`.
  guestNamespace: ""
  # A copy of the jobs' pull secret in the release's namespace. The engine reads the entry points of private images with it.
  registrySecret: ""
  # A `namespace`, a `template` or a `registrySecret`, by ACCOUNT; for guests, by ACCOUNT@SITE or @SITE.
  accounts: {}
  # A ReadWriteMany claim with this name in each namespace of jobs. It keeps the files that a pod could not deliver.
  sharedClaim: ""
  # Further flags of `gpu-agent engine kubernetes`.
  flags: []
  # If this is empty, the pod requests 50m of CPU and 128Mi of memory. Stores and the web server have the same default.
  resources: {}
  storage: {size: 64Mi, className: null}

# Further engines, by name. Each has the keys of `engine`, and takes those that it omits from there.
engines: {}

controller:
  # For each of the three controllers, the HOST:PORT at which users and peers reach it by UDP. The default is the
  # cluster IP of its Service. Pods also know the Service's DNS name.
  addresses: []
  # From 250ms, the default, to 5s. Raise it if slow volumes cause elections.
  electionTimeout: ""
  backups:
    # An existing claim with the mode ReadWriteMany. The first controller writes backups to it.
    claim: ""
    every: 6h
    keep: 28
  service:
    type: ClusterIP
    annotations: {}
    # For each controller, with the type NodePort or LoadBalancer.
    nodePorts: []
    loadBalancerIPs: []
  # If this is empty, each controller requests 250m of CPU and 512Mi of memory.
  resources: {}
  storage: {size: 10Gi, className: null}

store:
  # 1 or 2. Two stores keep two copies of each file. The default is 2, unless only the first has an address.
  replicas: null
  # As for the controllers; the default is each store's cluster IP.
  address: ""
  secondAddress: ""
  service:
    type: ClusterIP
    annotations: {}
    nodePorts: []
    loadBalancerIPs: []
  # The most space that each store uses. Leave some room on its volume.
  max: 90Gi
  resources: {}
  storage: {size: 100Gi, className: null}

web:
  # Further flags of `federation web`.
  flags: []
  ingress:
    # The page's host name. Without it, there is no Ingress.
    host: ""
    className: null
    # By default, ingress-nginx refuses a body above 1 MB, and ends a request after 60 s of silence.
    annotations:
      nginx.ingress.kubernetes.io/proxy-body-size: "0"
      nginx.ingress.kubernetes.io/proxy-read-timeout: "3600"
      nginx.ingress.kubernetes.io/proxy-send-timeout: "3600"
      nginx.ingress.kubernetes.io/proxy-request-buffering: "off"
    # The Secret with the certificate.
    tlsSecret: ""
    # Each endpoint and notebook gets a host name under this domain, such as `gpu-apps.example.net`.
    appsDomain: ""
    # The Secret with the wildcard certificate for that domain.
    appsTlsSecret: ""
  resources: {}
  storage: {size: 64Mi, className: null}

notify:
  # `mail` or `webhook`. Without it, the site sends no notifications.
  channel: ""
  # Flags of `federation notify serve`. Mount their files with `extraVolumes` and `extraVolumeMounts`.
  flags: []
  resources: {}
  storage: {size: 256Mi, className: null}
