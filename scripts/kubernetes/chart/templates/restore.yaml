{{- /*
A job fills the first pod's volume before the StatefulSet exists. An init container would restore
again when that pod lost its volume, and would then start a second cluster from old data.
*/}}
{{- if and .Values.restore.from .Release.IsInstall }}
{{- $name := include "decree.name" . }}
{{- $offline := include "decree.offline" . }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-{{ $name }}-0
  labels: {{ include "decree.labels" . }}
  annotations:
    {{- if $offline }}
    # This is not a hook, because Argo CD would delete that after any failed sync. It shares the job's
    # wave, because a wave ends only when its claims are bound, which can require a pod.
    argocd.argoproj.io/sync-wave: "-1"
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    argocd.argoproj.io/compare-options: IgnoreExtraneous
    {{- else }}
    helm.sh/hook: pre-install
    helm.sh/hook-delete-policy: hook-failed # the default policy would delete an existing claim
    {{- end }}
spec:
  {{- include "decree.claim" . | nindent 2 }}
{{- if not $offline }}
---
# A temporary copy of the nodes' account, so that the job has their web identity.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ quote $name }}
  annotations:
    helm.sh/hook: pre-install
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    {{- with .Values.serviceAccountAnnotations }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
{{- end }}
---
{{ include "decree.job" (list . (print $name "-restore") (include "decree.hook" (list "pre-install" 1 "Sync" -1))) }}
      serviceAccountName: {{ quote $name }}
      automountServiceAccountToken: false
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
  backoffLimit: 0
{{- end }}
