image:
  # The registry path to which you have copied the result of `make image`.
  repository: localhost/plumeria
  # Empty means the chart's version.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of secrets in the release's namespace.
  pullSecrets: []

# The secret in the release's namespace whose key `token` holds the join token.
tokenSecret: plumeria-token

# To use several Plumeria clusters, give each release its own driverName, tokenSecret,
# storageClass.name and node.probePort.
driverName: plumeria.csi

# Default resolves the servers' names as the machine does, so mounts do not depend on the cluster's
# DNS. Use ClusterFirstWithHostNet if the servers have names of Kubernetes services.
dnsPolicy: Default

storageClass:
  create: true
  name: plumeria
  isDefault: false
  # Delete removes a claim's files with the claim. Retain keeps them. To change this, the parameters
  # or the name after the installation, delete the storage class first; its claims stay.
  reclaimPolicy: Delete
  # volume, directory, inodes, mode, uid and gid; see docs/guide/kubernetes.md. Quote numbers.
  parameters: {}
  mountOptions: []

node:
  kubeletDir: /var/lib/kubelet
  # Each machine keeps its key, its certificate and the mounts' logs in dataDir/driverName.
  dataDir: /var/lib/plumeria-csi
  # Options for every mount, such as cache=256MiB.
  mountOptions: []
  # A free port on each machine's loopback address.
  probePort: 7390
  priorityClassName: system-node-critical
  nodeSelector:
    kubernetes.io/os: linux
  tolerations:
    - operator: Exists
  # The mounts run outside the pod, and do not count here.
  resources:
    requests:
      cpu: 10m
      memory: 32Mi

controller:
  provisionerImage: registry.k8s.io/sig-storage/csi-provisioner:v6.3.0
  resizerImage: registry.k8s.io/sig-storage/csi-resizer:v2.2.1
  priorityClassName: system-cluster-critical
  nodeSelector:
    kubernetes.io/os: linux
  tolerations: []
  resources:
    requests:
      cpu: 10m
      memory: 128Mi
  sidecarResources:
    requests:
      cpu: 10m
      memory: 32Mi
