apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ .Release.Name }}-controller
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "plumeria.labels" . | nindent 4 }}
spec:
  # Running pods do not depend on the controller, so one is enough, and it needs no leader election.
  replicas: 1
  strategy:
    type: Recreate
  selector:
    matchLabels:
      {{- include "plumeria.labels" . | nindent 6 }}
      app.kubernetes.io/component: controller
  template:
    metadata:
      labels:
        {{- include "plumeria.labels" . | nindent 8 }}
        app.kubernetes.io/component: controller
    spec:
      serviceAccountName: {{ .Release.Name }}-controller
      {{- include "plumeria.pod" (list . .Values.controller) | nindent 6 }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65534
        runAsGroup: 65534
      initContainers:
        {{- include "plumeria.join" (dict "root" . "dir" "/identity/node" "mountPath" "/identity" "nameField" "metadata.name") | nindent 8 }}
      containers:
        - name: driver
          {{- include "plumeria.image" . | nindent 10 }}
          args:
            - csi
            - controller
            - /identity/node
            - --driver-name={{ .Values.driverName }}
            - --socket=/csi/csi.sock
            - --http=[$(POD_IP)]:7390
          env:
            - name: POD_IP
              valueFrom:
                fieldRef:
                  fieldPath: status.podIP
          {{- include "plumeria.probes" (dict "port" 7390) | nindent 10 }}
          terminationMessagePolicy: FallbackToLogsOnError
          resources:
            {{- toYaml .Values.controller.resources | nindent 12 }}
          {{- include "plumeria.unprivileged" . | nindent 10 }}
          volumeMounts:
            - name: identity
              mountPath: /identity
            - name: socket
              mountPath: /csi
        - name: provisioner
          image: {{ .Values.controller.provisionerImage | quote }}
          args:
            - --csi-address=/csi/csi.sock
            - --timeout=2m
            - --extra-create-metadata
          {{- include "plumeria.sidecar" . | nindent 10 }}
        - name: resizer
          image: {{ .Values.controller.resizerImage | quote }}
          args:
            - --csi-address=/csi/csi.sock
            - --timeout=2m
            # A claim can grow while it is in use, so the resizer need not watch pods.
            - --handle-volume-inuse-error=false
          {{- include "plumeria.sidecar" . | nindent 10 }}
      volumes:
        {{- include "plumeria.tokenVolume" . | nindent 8 }}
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
