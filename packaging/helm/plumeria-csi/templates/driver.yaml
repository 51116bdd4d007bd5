apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: {{ .Values.driverName }}
  labels:
    {{- include "plumeria.labels" . | nindent 4 }}
spec:
  attachRequired: false
  podInfoOnMount: false
  # Otherwise the kubelet changes the group of every file whenever a pod with an fsGroup starts.
  fsGroupPolicy: None
  volumeLifecycleModes: [Persistent]
