{{- $name := include "decree.name" . -}}
# A DNS name for each node, published before the node is ready. Nodes use these names to
# find each other, and so do SDK clients (decree-0.decree:7101,decree-1.decree:7101,...).
apiVersion: v1
kind: Service
metadata:
  name: {{ quote $name }}
  labels: {{ include "decree.labels" . }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{ include "decree.labels" . }}
  ports:
    - {name: grpc, port: 7101, targetPort: grpc, appProtocol: grpc}
    - {name: http, port: 7201, targetPort: http}
    - {name: raft, port: 7301, targetPort: raft}
    {{- if .Values.metrics.enabled }}
    - {name: metrics, port: 7501, targetPort: metrics}
    {{- end }}
---
# Routes to any ready node, for clients that use one address. Each node forwards to the
# leader.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-client
  labels: {{ include "decree.labels" . }}
spec:
  selector: {{ include "decree.labels" . }}
  ports:
    - {name: grpc, port: 7101, targetPort: grpc, appProtocol: grpc}
    - {name: http, port: 7201, targetPort: http}
---
# Only nodes may connect to the Raft port. Mutual TLS enforces this too.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ quote $name }}
  labels: {{ include "decree.labels" . }}
spec:
  podSelector: {matchLabels: {{ include "decree.labels" . }}}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: grpc}, {port: http}]
    - from: [{podSelector: {matchLabels: {{ include "decree.labels" . }}}}]
      ports: [{port: raft}]
    {{- if .Values.metrics.enabled }}
    - from: {{ toJson .Values.metrics.from }}
      ports: [{port: metrics}]
    {{- end }}
