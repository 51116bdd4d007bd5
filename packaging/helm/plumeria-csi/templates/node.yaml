{{- $kubelet := clean .Values.node.kubeletDir -}}
{{- $state := printf "%s/plugins/%s" $kubelet .Values.driverName -}}
{{- $identity := printf "%s/%s" (clean .Values.node.dataDir) .Values.driverName -}}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ .Release.Name }}-node
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "plumeria.labels" . | nindent 4 }}
spec:
  selector:
    matchLabels:
      {{- include "plumeria.labels" . | nindent 6 }}
      app.kubernetes.io/component: node
  template:
    metadata:
      labels:
        {{- include "plumeria.labels" . | nindent 8 }}
        app.kubernetes.io/component: node
    spec:
      {{- include "plumeria.pod" (list . .Values.node) | nindent 6 }}
      # The daemons of the mounts outlive this pod, and so cannot use namespaces that end with it.
      hostPID: true
      hostNetwork: true
      initContainers:
        {{- include "plumeria.join" (dict "root" . "dir" $identity "mountPath" $identity "nameField" "spec.nodeName") | nindent 8 }}
      containers:
        - name: driver
          {{- include "plumeria.image" . | nindent 10 }}
          args:
            - csi
            - node
            - {{ $identity }}
            - --driver-name={{ .Values.driverName }}
            - --node-id=$(NAME)
            - --socket={{ $state }}/csi.sock
            - --state-dir={{ $state }}
            - --registration-dir={{ $kubelet }}/plugins_registry
            - --daemon-cgroup=/sys/fs/cgroup/plumeria-csi
            - --http=127.0.0.1:{{ .Values.node.probePort }}
            {{- with .Values.node.mountOptions }}
            - -o
            - {{ join "," . | quote }}
            {{- end }}
          env:
            - name: NAME
              valueFrom:
                fieldRef:
                  fieldPath: spec.nodeName
            # The mounts keep the files that they cannot write below this directory of the machine.
            - name: XDG_STATE_HOME
              value: {{ $state }}
          {{- include "plumeria.probes" (dict "host" "127.0.0.1" "port" (int .Values.node.probePort)) | nindent 10 }}
          # The default is below /dev, which is the machine's.
          terminationMessagePath: /termination-log
          terminationMessagePolicy: FallbackToLogsOnError
          resources:
            {{- toYaml .Values.node.resources | nindent 12 }}
          securityContext:
            # Kubernetes allows Bidirectional propagation only in a privileged container.
            privileged: true
            readOnlyRootFilesystem: true
          volumeMounts:
            - name: identity
              mountPath: {{ $identity }}
            - name: state
              mountPath: {{ $state }}
              mountPropagation: Bidirectional
            - name: pods
              mountPath: {{ $kubelet }}/pods
              mountPropagation: Bidirectional
            - name: registration
              mountPath: {{ $kubelet }}/plugins_registry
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
        {{- include "plumeria.tokenVolume" . | nindent 8 }}
        - name: identity
          hostPath:
            path: {{ $identity }}
            type: DirectoryOrCreate
        - name: state
          hostPath:
            path: {{ $state }}
            type: DirectoryOrCreate
        - name: pods
          hostPath:
            path: {{ $kubelet }}/pods
            type: Directory
        - name: registration
          hostPath:
            path: {{ $kubelet }}/plugins_registry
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
