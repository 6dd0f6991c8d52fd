{{/* The only label in the StatefulSet's selector, which cannot change in an existing cluster. */}}
{{- define "decree.labels" -}}
{app.kubernetes.io/name: {{ include "decree.name" . | quote }}}
{{- end }}

{{/* A pod's labels. Takes the root context and the name by which the pod is selected. */}}
{{- define "decree.podLabels" }}
{{- merge (dict "app.kubernetes.io/name" (last .)) (default dict (first .).Values.podLabels) | toYaml }}
{{- end }}

{{/* The start of a Job. Takes the root context, the job's name, and annotations that override the user's. */}}
{{- define "decree.job" -}}
{{- $root := first . -}}
{{- $name := index . 1 -}}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}
  labels: {{ include "decree.labels" $root }}
  annotations:
    {{- merge (last . | fromYaml) (default dict $root.Values.jobAnnotations) | toYaml | nindent 4 }}
spec:
  template:
    metadata:
      labels:
        {{- include "decree.podLabels" (list $root $name) | nindent 8 }}
      {{- with $root.Values.jobAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      restartPolicy: Never
      {{- include "decree.pod" $root | nindent 6 }}
{{- end }}

{{/* A hook's annotations. Takes Helm's events and weight, and Argo CD's phase and wave. */}}
{{- define "decree.hook" -}}
helm.sh/hook: {{ index . 0 }}
helm.sh/hook-weight: {{ index . 1 | quote }}
helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
argocd.argoproj.io/hook: {{ index . 2 }}
argocd.argoproj.io/sync-wave: {{ index . 3 | quote }}
argocd.argoproj.io/hook-delete-policy: BeforeHookCreation,HookSucceeded
{{- end }}

{{/* The part of a pod's spec that nodes and jobs share. */}}
{{- define "decree.pod" -}}
enableServiceLinks: false # its variables would begin with DECREE_
securityContext:
  runAsNonRoot: true
  {{- /* With --reuse-values, the values of an earlier version have no user. */}}
  {{- $user := .Values.user | default dict }}
  {{- if not $user.assigned }}
  runAsUser: {{ dig "uid" 65532 $user | int64 }}
  runAsGroup: {{ dig "gid" 65532 $user | int64 }}
  fsGroup: {{ dig "gid" 65532 $user | int64 }}
  {{- end }}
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
