{{- with .Values.storageClass }}
{{- if .create -}}
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: {{ .name | quote }}
  labels:
    {{- include "plumeria.labels" $ | nindent 4 }}
  {{- if .isDefault }}
  annotations:
    storageclass.kubernetes.io/is-default-class: "true"
  {{- end }}
provisioner: {{ $.Values.driverName }}
allowVolumeExpansion: true
reclaimPolicy: {{ .reclaimPolicy }}
{{- with .parameters }}
parameters:
  {{- range $key, $value := . }}
  {{- if not (kindIs "string" $value) }}
  {{- fail (printf "storageClass.parameters.%s must be a string: quote it, or use --set-string" $key) }}
  {{- end }}
  {{ $key }}: {{ quote $value }}
  {{- end }}
{{- end }}
{{- with .mountOptions }}
mountOptions:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}
{{- end }}
