# The release's name is the name of the site.

# Required: the image that `deploy/package.sh image` builds, in a registry that the cluster can reach.
image: ""
imagePullSecrets: []
# Where the site's own pods run.
nodeSelector: {}
tolerations: []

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
  maxNodes: 16
  # A Job manifest with the settings of every pod, and the same for the jobs of peers.
  template: null
  guestTemplate: null
  resources: {}
  storage: {size: 64Mi, className: null}

controller:
  # For each of the three controllers, the HOST:PORT at which users and peers reach it by UDP. The default is the
  # cluster IP of its Service. The addresses are read only when a controller's volume is empty.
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
    annotations: {}
    # The Secret with the certificate.
    tlsSecret: ""
  resources: {}
  storage: {size: 64Mi, className: null}
