{{- $name := include "decree.name" . -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ quote $name }}
  labels: {{ include "decree.labels" . }}
data:
  # A container of the previous version reads this file if it restarts during an upgrade, so new
  # settings belong in the StatefulSet's args. The peers are here so that scaling restarts no pod.
  decree.yaml: |
    data_dir: /var/lib/decree
    {{- $peers := list }}
    {{- range until (int .Values.replicas) }}
    {{- $peers = printf "%[1]s-%[2]d=%[1]s-%[2]d.%[1]s:7301" $name . | append $peers }}
    {{- end }}
    peers: {{ join "," $peers }}
    raft_addr: 0.0.0.0:7301
    grpc_addr: 0.0.0.0:7101
    http_addr: 0.0.0.0:7201
    tls_ca: /etc/decree-certs/ca.pem
    log_format: json
    # A terminating pod keeps serving while it is removed from the services. This
    # replaces a preStop hook, for which the image has no shell.
    drain_delay: 5s
    stop_timeout: 20s
  access: {{ ternary .Values.access "# No tokens and no limits.\n" (ne (trim (default "" .Values.access)) "") | quote }}
  {{- if .Values.participants }}
  participants.json: {{ include "decree.participants" . | quote }}
  {{- else if .Values.participantsFile }}
  participants.yaml: {{ toJson .Values.participantsFile }}
  {{- end }}
