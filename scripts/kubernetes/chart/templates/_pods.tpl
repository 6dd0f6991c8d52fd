{{/* The only label in the StatefulSet's selector, which cannot change in an existing cluster. */}}
{{- define "decree.labels" -}}
{app.kubernetes.io/name: {{ .Release.Name }}}
{{- end }}

{{/* The part of a pod's spec that nodes and jobs share. */}}
{{- define "decree.pod" -}}
enableServiceLinks: false # its variables would begin with DECREE_
securityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- range $key, $value := pick .Values "imagePullSecrets" "nodeSelector" "tolerations" "priorityClassName" }}
{{- if $value }}
{{ $key }}: {{ toJson $value }}
{{- end }}
{{- end }}
{{- end }}

{{- define "decree.container" -}}
image: {{ required "set image to the name of a decree image" .Values.image }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{/* A container that runs a command other than the server or the restore. */}}
{{- define "decree.smallContainer" -}}
{{ include "decree.container" . }}
resources:
  requests: {cpu: 50m, memory: 64Mi}
  limits: {memory: 256Mi}
{{- end }}

{{/* The user's Secrets and backup volume. */}}
{{- define "decree.userMounts" }}
{{- range $i, $name := .Values.secrets }}
- {name: secret-{{ $i }}, mountPath: /etc/decree-secrets/{{ $name }}, readOnly: true}
{{- end }}
{{- if .Values.backup.existingClaim }}
- {name: backups, mountPath: {{ quote .Values.backup.to }}}
{{- end }}
{{- end }}

{{- define "decree.userVolumes" }}
{{- range $i, $name := .Values.secrets }}
- name: secret-{{ $i }}
  secret: {secretName: {{ quote $name }}, defaultMode: 0440}
{{- end }}
{{- with .Values.backup.existingClaim }}
- name: backups
  persistentVolumeClaim: {claimName: {{ quote . }}}
{{- end }}
{{- end }}

{{- define "decree.claim" -}}
accessModes: [{{ .Values.storage.accessMode }}]
resources: {requests: {storage: {{ .Values.storage.size }}}}
{{- with .Values.storage.className }}
storageClassName: {{ quote . }}
{{- end }}
{{- end }}
