{{- /*
"helm rollback" renders no template, and Argo CD renders them without the cluster. For these two, a job
compares the values with the running nodes before anything changes, as checks.yaml does otherwise.
*/}}
{{- $nodes := include "decree.name" . }}
{{- $name := print $nodes "-preflight" }}
{{- $otherNames := include "decree.otherNames" . | splitList " " | compact }}
{{- $pods := list }}
{{- range until 7 }}
{{- $pods = printf "%s-%d" $nodes . | append $pods }}
{{- end }}
{{- $hook := include "decree.hook" (list "pre-rollback" -1 "PreSync" -1) }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  labels: {{ include "decree.labels" . }}
  annotations: {{- $hook | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
  labels: {{ include "decree.labels" . }}
  annotations: {{- $hook | nindent 4 }}
rules:
  - {apiGroups: [apps], resources: [statefulsets], verbs: [get], resourceNames: {{ prepend $otherNames $nodes | toJson }}}
  - {apiGroups: [""], resources: [pods], verbs: [get], resourceNames: {{ toJson $pods }}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
  labels: {{ include "decree.labels" . }}
  annotations: {{- $hook | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects: [{kind: ServiceAccount, name: {{ $name }}, namespace: {{ quote .Release.Namespace }}}]
---
{{- $hook = print (include "decree.hook" (list "pre-rollback" 0 "PreSync" 0)) "\nhelm.sh/hook-output-log-policy: hook-failed" }}
{{ include "decree.job" (list . $name $hook) }}
      serviceAccountName: {{ $name }}
      containers:
        - name: preflight
          {{- include "decree.smallContainer" . | nindent 10 }}
          args:
            - rollout
            - {{ quote .Release.Namespace }}
            - {{ quote $nodes }}
            - --preflight
            - --replicas={{ .Values.replicas }}
            {{- range $otherNames }}
            - --other-name={{ . }}
            {{- end }}
            {{- if and .Values.restore.from (include "decree.offline" .) }}
            - --restore
            {{- end }}
  backoffLimit: 0
