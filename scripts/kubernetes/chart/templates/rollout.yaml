{{- $name := print .Release.Name "-rollout" }}
{{- $pods := list }}
{{- range until (int .Values.replicas) }}
{{- $pods = printf "%s-%d" $.Release.Name . | append $pods }}
{{- end }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  labels: {{ include "decree.labels" . }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
  labels: {{ include "decree.labels" . }}
rules:
  - {apiGroups: [apps], resources: [statefulsets], verbs: [get], resourceNames: [{{ .Release.Name }}]}
  - {apiGroups: [""], resources: [pods], verbs: [get, delete], resourceNames: {{ toJson $pods }}}
  - {apiGroups: [""], resources: [pods/eviction], verbs: [create], resourceNames: {{ toJson $pods }}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
  labels: {{ include "decree.labels" . }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects: [{kind: ServiceAccount, name: {{ $name }}, namespace: {{ quote .Release.Namespace }}}]
---
# Restarts the outdated pods one at a time, and then registers the participants, which may need the new
# pods' secrets. One job does both, so that it finishes even if Helm has stopped waiting.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}
  labels: {{ include "decree.labels" . }}
  annotations:
    helm.sh/hook: post-install,post-upgrade,post-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 4
  template:
    metadata:
      labels: {app.kubernetes.io/name: {{ $name }}}
    spec:
      serviceAccountName: {{ $name }}
      restartPolicy: Never
      {{- include "decree.pod" . | nindent 6 }}
      {{ empty .Values.participants | ternary "containers" "initContainers" }}:
        - name: rollout
          {{- include "decree.smallContainer" . | nindent 10 }}
          args: [rollout, {{ quote .Release.Namespace }}, {{ .Release.Name }}]
      {{- if .Values.participants }}
        {{- if include "decree.ownCA" . }}
        {{- include "decree.issue" (list . "operator" "helm") | nindent 8 }}
        {{- end }}
      containers:
        - name: participants
          {{- include "decree.smallContainer" . | nindent 10 }}
          args:
            - participant
            - apply
            - --file=/etc/decree/participants.json
            - --reason=Helm release {{ .Release.Name }}
            - --endpoints={{ .Release.Name }}-client:7101
            {{- if include "decree.ownCA" . }}
            - --ca=/etc/decree-certs/ca.pem
            - --cert=/etc/decree-issued/operator-helm.pem
            - --key=/etc/decree-issued/operator-helm.key
            {{- else }}
            - --ca=/etc/decree-certs/ca.crt
            - --cert=/etc/decree-certs/tls.crt
            - --key=/etc/decree-certs/tls.key
            {{- end }}
          volumeMounts:
            - {name: config, mountPath: /etc/decree, readOnly: true}
            {{- include "decree.certMounts" . | nindent 12 }}
      volumes:
        - name: config
          configMap: {name: {{ .Release.Name }}}
        {{- $secret := .Values.tls.operatorSecret | default (print .Release.Name "-operator") }}
        {{- include "decree.certVolumes" (list . $secret) | nindent 8 }}
      {{- end }}
