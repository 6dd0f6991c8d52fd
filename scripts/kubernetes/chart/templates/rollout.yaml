{{- $nodes := include "decree.name" . }}
{{- $name := print $nodes "-rollout" }}
{{- $participants := or .Values.participants .Values.participantsFile }}
{{- $ownCA := include "decree.ownCA" . }}
{{- $pods := list }}
{{- range until (int .Values.replicas) }}
{{- $pods = printf "%s-%d" $nodes . | append $pods }}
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
  - {apiGroups: [apps], resources: [statefulsets], verbs: [get], resourceNames: [{{ quote $nodes }}]}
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
# Argo CD must not run it after the sync, because that never ends while a pod is crashing.
{{ include "decree.job" (list . $name (include "decree.hook" (list "post-install,post-upgrade,post-rollback" 0 "Sync" 0))) }}
      serviceAccountName: {{ $name }}
      {{- if or $ownCA $participants }}
      initContainers:
      {{- end }}
        {{- if $ownCA }}
        {{- include "decree.issue" (list . "operator" "helm") | nindent 8 }}
        {{- end }}
      {{- if not $participants }}
      containers:
      {{- end }}
        - name: rollout
          {{- include "decree.smallContainer" . | nindent 10 }}
          args:
            - rollout
            - {{ quote .Release.Namespace }}
            - {{ quote $nodes }}
            {{- if $ownCA }}
            - --cert=/etc/decree-issued/operator-helm.pem
            - --key=/etc/decree-issued/operator-helm.key
            {{- else if .Values.tls.perNode }}
            - --cert=/etc/decree-certs/node-{{ $nodes }}-0.pem
            - --key=/etc/decree-certs/node-{{ $nodes }}-0.key
            {{- else }}
            - --cert=/etc/decree-certs/tls.crt
            - --key=/etc/decree-certs/tls.key
            {{- end }}
          volumeMounts:
            {{- if .Values.tls.existingSecret }}
            - {name: node-certs, mountPath: /etc/decree-certs, readOnly: true}
            {{- else }}
            {{- include "decree.certMounts" . | nindent 12 }}
            {{- end }}
      {{- if $participants }}
      containers:
        - name: participants
          {{- include "decree.smallContainer" . | nindent 10 }}
          args:
            - participant
            - apply
            - --file=/etc/decree/participants.{{ empty .Values.participants | ternary "yaml" "json" }}
            - --reason=Helm release {{ .Release.Name }}
            - --endpoints={{ $nodes }}-client:7101
            {{- if $ownCA }}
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
      {{- end }}
      volumes:
        - name: config
          configMap: {name: {{ quote $nodes }}}
        {{- with .Values.tls.existingSecret }}
        - name: node-certs # any role may ask for the failure tolerance, and operatorSecret is optional
          secret: {secretName: {{ quote . }}, defaultMode: 0440}
        {{- end }}
        {{- if or $participants (not .Values.tls.existingSecret) }}
        {{- $secret := .Values.tls.operatorSecret | default (print $nodes "-operator") }}
        {{- include "decree.certVolumes" (list . $secret) | nindent 8 }}
        {{- end }}
  backoffLimit: 4
