# Rendered from packaging/helm/plumeria-csi by `make manifests`. Do not edit.
---
# Source: plumeria-csi/templates/rbac.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: plumeria-controller
  namespace: "kube-system"
  labels:
    app.kubernetes.io/name: plumeria-csi
    app.kubernetes.io/instance: "plumeria"
automountServiceAccountToken: false
---
# Source: plumeria-csi/templates/storage-class.yaml
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: "plumeria"
  labels:
    app.kubernetes.io/name: plumeria-csi
    app.kubernetes.io/instance: "plumeria"
provisioner: plumeria.csi
allowVolumeExpansion: true
reclaimPolicy: Delete

---
# Source: plumeria-csi/templates/rbac.yaml
# What the provisioner and the resizer need. The driver itself never calls the Kubernetes API.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: plumeria.csi-controller
  labels:
    app.kubernetes.io/name: plumeria-csi
    app.kubernetes.io/instance: "plumeria"
rules:
  - apiGroups: [""]
    resources: [persistentvolumes]
    verbs: [get, list, watch, create, patch, delete]
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    verbs: [get, list, watch]
  - apiGroups: [""]
    resources: [persistentvolumeclaims/status]
    verbs: [patch]
  - apiGroups: [storage.k8s.io]
    resources: [storageclasses, volumeattributesclasses]
    verbs: [get, list, watch]
  - apiGroups: [""]
    resources: [events]
    verbs: [create, patch]
---
# Source: plumeria-csi/templates/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: plumeria.csi-controller
  labels:
    app.kubernetes.io/name: plumeria-csi
    app.kubernetes.io/instance: "plumeria"
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: plumeria.csi-controller
subjects:
  - kind: ServiceAccount
    name: plumeria-controller
    namespace: "kube-system"

---
# Source: plumeria-csi/templates/node.yaml
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: plumeria-node
  namespace: "kube-system"
  labels:
    app.kubernetes.io/name: plumeria-csi
    app.kubernetes.io/instance: "plumeria"
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: plumeria-csi
      app.kubernetes.io/instance: "plumeria"
      app.kubernetes.io/component: node
  template:
    metadata:
      labels:
        app.kubernetes.io/name: plumeria-csi
        app.kubernetes.io/instance: "plumeria"
        app.kubernetes.io/component: node
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      dnsPolicy: Default
      priorityClassName: "system-node-critical"
      nodeSelector:
        kubernetes.io/os: linux
      tolerations:
        - operator: Exists
      # The daemons of the mounts outlive this pod, and so cannot use namespaces that end with it.
      hostPID: true
      hostNetwork: true
      initContainers:
        - name: join
          image: "localhost/plumeria:0.7.0"
          imagePullPolicy: IfNotPresent
          args:
            - join
            - /var/lib/plumeria-csi/plumeria.csi
            - --token-file=/token/token
            - --name=$(NAME)
            - --skip-fuse-check
          env:
            - name: NAME
              valueFrom:
                fieldRef:
                  fieldPath: spec.nodeName
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
            seccompProfile:
              type: RuntimeDefault
          volumeMounts:
            - name: token
              mountPath: /token
              readOnly: true
            - name: identity
              mountPath: /var/lib/plumeria-csi/plumeria.csi
      containers:
        - name: driver
          image: "localhost/plumeria:0.7.0"
          imagePullPolicy: IfNotPresent
          args:
            - csi
            - node
            - /var/lib/plumeria-csi/plumeria.csi
            - --driver-name=plumeria.csi
            - --node-id=$(NAME)
            - --socket=/var/lib/kubelet/plugins/plumeria.csi/csi.sock
            - --state-dir=/var/lib/kubelet/plugins/plumeria.csi
            - --registration-dir=/var/lib/kubelet/plugins_registry
            - --daemon-cgroup=/sys/fs/cgroup/plumeria-csi
            - --http=127.0.0.1:7390
          env:
            - name: NAME
              valueFrom:
                fieldRef:
                  fieldPath: spec.nodeName
            # The mounts keep the files that they cannot write below this directory of the machine.
            - name: XDG_STATE_HOME
              value: /var/lib/kubelet/plugins/plumeria.csi
          livenessProbe:
            httpGet:
              path: /livez
              host: 127.0.0.1
              port: 7390
            timeoutSeconds: 10
            failureThreshold: 12
          readinessProbe:
            httpGet:
              path: /readyz
              host: 127.0.0.1
              port: 7390
            timeoutSeconds: 10
          # The default is below /dev, which is the machine's.
          terminationMessagePath: /termination-log
          terminationMessagePolicy: FallbackToLogsOnError
          resources:
            requests:
              cpu: 10m
              memory: 32Mi
          securityContext:
            # Kubernetes allows Bidirectional propagation only in a privileged container.
            privileged: true
            readOnlyRootFilesystem: true
          volumeMounts:
            - name: identity
              mountPath: /var/lib/plumeria-csi/plumeria.csi
            - name: state
              mountPath: /var/lib/kubelet/plugins/plumeria.csi
              mountPropagation: Bidirectional
            - name: pods
              mountPath: /var/lib/kubelet/pods
              mountPropagation: Bidirectional
            - name: registration
              mountPath: /var/lib/kubelet/plugins_registry
            - name: control-sockets
              mountPath: /run/plumeria-mounts
            - name: sessions
              mountPath: /run/plumeria-sessions
            - name: devices
              mountPath: /dev
            # For the daemons' cgroup, and for the FUSE connections.
            - name: sys
              mountPath: /sys
              mountPropagation: HostToContainer
      volumes:
        - name: token
          secret:
            secretName: "plumeria-token"
            items:
              - key: token
                path: token
        - name: identity
          hostPath:
            path: /var/lib/plumeria-csi/plumeria.csi
            type: DirectoryOrCreate
        - name: state
          hostPath:
            path: /var/lib/kubelet/plugins/plumeria.csi
            type: DirectoryOrCreate
        - name: pods
          hostPath:
            path: /var/lib/kubelet/pods
            type: Directory
        - name: registration
          hostPath:
            path: /var/lib/kubelet/plugins_registry
            type: Directory
        - name: control-sockets
          hostPath:
            path: /run/plumeria-mounts
            type: DirectoryOrCreate
        - name: sessions
          hostPath:
            path: /run/plumeria-sessions
            type: DirectoryOrCreate
        - name: devices
          hostPath:
            path: /dev
            type: Directory
        - name: sys
          hostPath:
            path: /sys
            type: Directory

---
# Source: plumeria-csi/templates/controller.yaml
apiVersion: apps/v1
kind: Deployment
metadata:
  name: plumeria-controller
  namespace: "kube-system"
  labels:
    app.kubernetes.io/name: plumeria-csi
    app.kubernetes.io/instance: "plumeria"
spec:
  # Running pods do not depend on the controller, so one is enough, and it needs no leader election.
  replicas: 1
  strategy:
    type: Recreate
  selector:
    matchLabels:
      app.kubernetes.io/name: plumeria-csi
      app.kubernetes.io/instance: "plumeria"
      app.kubernetes.io/component: controller
  template:
    metadata:
      labels:
        app.kubernetes.io/name: plumeria-csi
        app.kubernetes.io/instance: "plumeria"
        app.kubernetes.io/component: controller
    spec:
      serviceAccountName: plumeria-controller
      automountServiceAccountToken: false
      enableServiceLinks: false
      dnsPolicy: Default
      priorityClassName: "system-cluster-critical"
      nodeSelector:
        kubernetes.io/os: linux
      securityContext:
        runAsNonRoot: true
        runAsUser: 65534
        runAsGroup: 65534
      initContainers:
        - name: join
          image: "localhost/plumeria:0.7.0"
          imagePullPolicy: IfNotPresent
          args:
            - join
            - /identity/node
            - --token-file=/token/token
            - --name=$(NAME)
            - --skip-fuse-check
          env:
            - name: NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
            seccompProfile:
              type: RuntimeDefault
          volumeMounts:
            - name: token
              mountPath: /token
              readOnly: true
            - name: identity
              mountPath: /identity
      containers:
        - name: driver
          image: "localhost/plumeria:0.7.0"
          imagePullPolicy: IfNotPresent
          args:
            - csi
            - controller
            - /identity/node
            - --driver-name=plumeria.csi
            - --socket=/csi/csi.sock
            - --http=[$(POD_IP)]:7390
          env:
            - name: POD_IP
              valueFrom:
                fieldRef:
                  fieldPath: status.podIP
          livenessProbe:
            httpGet:
              path: /livez
              port: 7390
            timeoutSeconds: 10
            failureThreshold: 12
          readinessProbe:
            httpGet:
              path: /readyz
              port: 7390
            timeoutSeconds: 10
          terminationMessagePolicy: FallbackToLogsOnError
          resources:
            requests:
              cpu: 10m
              memory: 128Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
            seccompProfile:
              type: RuntimeDefault
          volumeMounts:
            - name: identity
              mountPath: /identity
            - name: socket
              mountPath: /csi
        - name: provisioner
          image: "registry.k8s.io/sig-storage/csi-provisioner:v6.3.0"
          args:
            - --csi-address=/csi/csi.sock
            - --timeout=2m
            - --extra-create-metadata
          resources:
            requests:
              cpu: 10m
              memory: 32Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
            seccompProfile:
              type: RuntimeDefault
          volumeMounts:
            - name: socket
              mountPath: /csi
            - name: api-access
              mountPath: /var/run/secrets/kubernetes.io/serviceaccount
              readOnly: true
        - name: resizer
          image: "registry.k8s.io/sig-storage/csi-resizer:v2.2.1"
          args:
            - --csi-address=/csi/csi.sock
            - --timeout=2m
            # A claim can grow while it is in use, so the resizer need not watch pods.
            - --handle-volume-inuse-error=false
          resources:
            requests:
              cpu: 10m
              memory: 32Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
            seccompProfile:
              type: RuntimeDefault
          volumeMounts:
            - name: socket
              mountPath: /csi
            - name: api-access
              mountPath: /var/run/secrets/kubernetes.io/serviceaccount
              readOnly: true
      volumes:
        - name: token
          secret:
            secretName: "plumeria-token"
            items:
              - key: token
                path: token
        - name: identity
          emptyDir:
            medium: Memory
        - name: socket
          emptyDir: {}
        - name: api-access
          projected:
            sources:
              - serviceAccountToken:
                  path: token
              - configMap:
                  name: kube-root-ca.crt
              - downwardAPI:
                  items:
                    - path: namespace
                      fieldRef:
                        fieldPath: metadata.namespace

---
# Source: plumeria-csi/templates/driver.yaml
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: plumeria.csi
  labels:
    app.kubernetes.io/name: plumeria-csi
    app.kubernetes.io/instance: "plumeria"
spec:
  attachRequired: false
  podInfoOnMount: false
  # The driver applies a pod's fsGroup itself, without a walk through all files.
  fsGroupPolicy: None
  volumeLifecycleModes: [Persistent]
