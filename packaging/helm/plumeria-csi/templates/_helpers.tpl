{{- define "plumeria.labels" -}}
app.kubernetes.io/name: {{ .Chart.Name }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "plumeria.image" -}}
image: {{ printf "%s:%s" .Values.image.repository (toString (.Values.image.tag | default .Chart.AppVersion)) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
{{- end }}

{{/* The settings that both pods have. Takes the root context and the pod's values. */}}
{{- define "plumeria.pod" -}}
{{- $root := index . 0 -}}
{{- $pod := index . 1 -}}
automountServiceAccountToken: false
enableServiceLinks: false
dnsPolicy: {{ $root.Values.dnsPolicy }}
priorityClassName: {{ $pod.priorityClassName | quote }}
{{- with $pod.nodeSelector }}
nodeSelector:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with $pod.tolerations }}
tolerations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with $root.Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- end }}

{{- define "plumeria.unprivileged" -}}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
  seccompProfile:
    type: RuntimeDefault
{{- end }}

{{/*
The only container that sees the token. It changes nothing if the node has joined already.
Takes the root context, the node directory, where its volume is mounted, and the pod's field that
names the node.
*/}}
{{- define "plumeria.join" -}}
- name: join
  {{- include "plumeria.image" .root | nindent 2 }}
  args:
    - join
    - {{ .dir }}
    - --token-file=/token/token
    - --name=$(NAME)
    - --skip-fuse-check
  env:
    - name: NAME
      valueFrom:
        fieldRef:
          fieldPath: {{ .nameField }}
  terminationMessagePolicy: FallbackToLogsOnError
  {{- include "plumeria.unprivileged" . | nindent 2 }}
  volumeMounts:
    - name: token
      mountPath: /token
      readOnly: true
    - name: identity
      mountPath: {{ .mountPath }}
{{- end }}

{{- define "plumeria.tokenVolume" -}}
- name: token
  secret:
    secretName: {{ .Values.tokenSecret | quote }}
    items:
      - key: token
        path: token
{{- end }}

{{/* Takes the fields of httpGet other than the path. */}}
{{- define "plumeria.probes" -}}
livenessProbe:
  httpGet:
    path: /livez
    {{- toYaml . | nindent 4 }}
  timeoutSeconds: 10
  failureThreshold: 12
readinessProbe:
  httpGet:
    path: /readyz
    {{- toYaml . | nindent 4 }}
  timeoutSeconds: 10
{{- end }}

{{/* The settings that both sidecars have. They alone may call the Kubernetes API. */}}
{{- define "plumeria.sidecar" -}}
resources:
  {{- toYaml .Values.controller.sidecarResources | nindent 2 }}
{{ include "plumeria.unprivileged" . }}
volumeMounts:
  - name: socket
    mountPath: /csi
  - name: api-access
    mountPath: /var/run/secrets/kubernetes.io/serviceaccount
    readOnly: true
{{- end }}
