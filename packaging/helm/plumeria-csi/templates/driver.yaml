apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: {{ .Values.driverName }}
  labels:
    {{- include "plumeria.labels" . | nindent 4 }}
spec:
  attachRequired: false
  podInfoOnMount: false
  # The driver applies a pod's fsGroup itself, without a walk through all files.
  fsGroupPolicy: None
  volumeLifecycleModes: [Persistent]
