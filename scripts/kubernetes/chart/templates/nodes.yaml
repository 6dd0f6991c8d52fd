{{- $name := include "decree.name" . -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ quote $name }}
  labels: {{ include "decree.labels" . }}
  {{- $annotations := default dict .Values.serviceAccountAnnotations }}
  {{- if and .Values.restore.from (include "decree.offline" .) }}
  {{- $annotations = merge (dict "argocd.argoproj.io/sync-wave" "-1") $annotations }}{{/* for the restore */}}
  {{- end }}
  {{- with $annotations }}
  annotations: {{ toJson . }}
  {{- end }}
automountServiceAccountToken: false
---
# Only one node may be down, so evictions and upgrades wait until all are ready.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ quote $name }}
  labels: {{ include "decree.labels" . }}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {{ include "decree.labels" . }}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ quote $name }}
  labels: {{ include "decree.labels" . }}
spec:
  serviceName: {{ quote $name }}
  replicas: {{ .Values.replicas }}
  # All pods must start together, both the first time and after a full outage.
  podManagementPolicy: Parallel
  # With Parallel, a rolling update stops the last pod even if another is down, which loses
  # the majority. The chart's rollout job and upgrade.sh respect the PodDisruptionBudget instead.
  updateStrategy: {type: OnDelete}
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
  selector: {matchLabels: {{ include "decree.labels" . }}}
  template:
    metadata:
      labels:
        {{- include "decree.podLabels" (list . $name) | nindent 8 }}
      {{- with .Values.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      serviceAccountName: {{ quote $name }}
      automountServiceAccountToken: false
      {{- include "decree.pod" . | nindent 6 }}
      terminationGracePeriodSeconds: 30 # longer than stop_timeout
      {{- if .Values.separateMachines }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector: {matchLabels: {{ include "decree.labels" . }}}
      {{- end }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: {matchLabels: {{ include "decree.labels" . }}}
      {{- if include "decree.ownCA" . }}
      initContainers:
        {{- $hosts := include "decree.hosts" (list . "$(POD_NAME)") }}
        {{- include "decree.issue" (list . "node" (printf "$(POD_NAME)=%s,127.0.0.1" $hosts)) | nindent 8 }}
      {{- end }}
      containers:
        - name: decree
          {{- include "decree.container" . | nindent 10 }}
          args:
            - server
            - --config=/etc/decree/decree.yaml
            - --node-id=$(POD_NAME)
            - --grpc-advertise=$(POD_NAME).{{ $name }}:7101
            - --auto-admit
            - --access-file=/etc/decree/access
            {{- if include "decree.ownCA" . }}
            - --tls-cert=/etc/decree-issued/node-$(POD_NAME).pem
            - --tls-key=/etc/decree-issued/node-$(POD_NAME).key
            {{- else if .Values.tls.perNode }}
            - --tls-cert=/etc/decree-certs/node-$(POD_NAME).pem
            - --tls-key=/etc/decree-certs/node-$(POD_NAME).key
            {{- else }}
            - --tls-ca=/etc/decree-certs/ca.crt
            - --tls-cert=/etc/decree-certs/tls.crt
            - --tls-key=/etc/decree-certs/tls.key
            {{- end }}
            {{- if .Values.metrics.enabled }}
            - --operator-addr=0.0.0.0:7501
            - --operator-public
            {{- end }}
            {{- if .Values.backup.to }}
            - {{ print "--backup-to=" .Values.backup.to | quote }}
            - --backup-interval={{ .Values.backup.interval }}
            - --backup-keep={{ int .Values.backup.keep }}
            {{- end }}
            {{- /* toJson writes large numbers without an exponent. */}}
            {{- range $key, $value := .Values.settings }}
            {{- if and (eq $key "log_level") (not $value) }}{{ $value = "off" }}{{ end }}
            {{- /* Helm reads off as false. */}}
            - {{ printf "--%s=%s" (replace "_" "-" $key) (kindIs "string" $value | ternary $value (toJson $value)) | quote }}
            {{- end }}
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            {{- range .Values.env }}
            - {{ toJson . }}
            {{- end }}
          {{- with .Values.envFrom }}
          envFrom: {{ toJson . }}
          {{- end }}
          ports:
            - {name: grpc, containerPort: 7101}
            - {name: http, containerPort: 7201}
            - {name: raft, containerPort: 7301}
            {{- if .Values.metrics.enabled }}
            - {name: metrics, containerPort: 7501}
            {{- end }}
          # A node serves once it has read its data and joined its peers. That can take any time, and a
          # restart would not help, so the threshold is out of reach.
          startupProbe:
            httpGet: {path: /healthz, port: http, scheme: HTTPS}
            periodSeconds: 2
            failureThreshold: 999999
          # A node is ready when it has caught up. Until then no other pod may be evicted.
          readinessProbe:
            httpGet: {path: /readyz, port: http, scheme: HTTPS}
            periodSeconds: 2
            failureThreshold: 2
          # This restarts a process that has not responded for a minute. /healthz needs no leader and
          # has no rate limit. A node with a hung disk exits automatically.
          livenessProbe:
            tcpSocket: null # "helm install --take-ownership" would keep this handler of an earlier manifest
            httpGet: {path: /healthz, port: http, scheme: HTTPS}
            periodSeconds: 10
            timeoutSeconds: 10 # a full port can take five seconds to accept a connection
            failureThreshold: 6
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/decree}
            - {name: config, mountPath: /etc/decree, readOnly: true}
            {{- print (include "decree.certMounts" .) (include "decree.userMounts" .) | nindent 12 }}
      volumes:
        - name: config
          configMap: {name: {{ quote $name }}, items: [{key: decree.yaml, path: decree.yaml}, {key: access, path: access}]}
        {{- $secret := .Values.tls.existingSecret | default (print $name "-node") }}
        {{- print (include "decree.certVolumes" (list . $secret)) (include "decree.userVolumes" .) | nindent 8 }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        {{- include "decree.claim" . | nindent 8 }}
