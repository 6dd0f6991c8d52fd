{{- /*
These hooks fill the first pod's volume before the StatefulSet exists. An init container would restore
again when that pod lost its volume, and would then start a second cluster from old data.
*/}}
{{- if and .Values.restore.from .Release.IsInstall }}
{{- $name := .Release.Name }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-{{ $name }}-0
  labels: {{ include "decree.labels" . }}
  annotations:
    helm.sh/hook: pre-install
    helm.sh/hook-delete-policy: hook-failed # the default policy would delete an existing claim
spec:
  {{- include "decree.claim" . | nindent 2 }}
---
# A temporary copy of the nodes' account, so that the job has their web identity.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  annotations:
    helm.sh/hook: pre-install
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    {{- with .Values.serviceAccountAnnotations }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-restore
  labels: {{ include "decree.labels" . }}
  annotations:
    helm.sh/hook: pre-install
    helm.sh/hook-weight: "1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 0
  template:
    metadata:
      labels: {app.kubernetes.io/name: {{ $name }}-restore}
    spec:
      serviceAccountName: {{ $name }}
      automountServiceAccountToken: false
      restartPolicy: Never
      {{- include "decree.pod" . | nindent 6 }}
      containers:
        - name: restore
          {{- include "decree.container" . | nindent 10 }}
          args:
            - snapshot
            - restore
            - {{ quote .Values.restore.from }}
            - --node-id={{ $name }}-0
            - --raft-advertise={{ $name }}-0.{{ $name }}:7301
            - --data-dir=/var/lib/decree
            - --skew={{ .Values.restore.skew }}
            {{- if ne (default "0s" .Values.restore.downFor) "0s" }}
            - --down-for={{ .Values.restore.downFor }}
            {{- end }}
            - --yes
          env: {{ toJson .Values.env }}
          envFrom: {{ toJson .Values.envFrom }}
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/decree}
            {{- include "decree.userMounts" . | indent 12 }}
      volumes:
        - name: data
          persistentVolumeClaim: {claimName: data-{{ $name }}-0}
        {{- include "decree.userVolumes" . | indent 8 }}
{{- end }}
