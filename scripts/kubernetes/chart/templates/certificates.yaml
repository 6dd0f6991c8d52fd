{{- $name := include "decree.name" . }}
{{- if include "decree.ownCA" . }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-ca
  labels: {{ include "decree.labels" . }}
  annotations: {helm.sh/resource-policy: keep}
# "helm template" cannot read the existing authority and generates another. Applying that must fail,
# because the nodes would stop trusting each other.
immutable: true
data:
  {{- with lookup "v1" "Secret" .Release.Namespace (print $name "-ca") }}
  {{- toYaml .data | nindent 2 }}
  {{- else }}
  {{- $ca := genCAWithKey (print $name " authority") (mul 30 365 | int) (genPrivateKey "ecdsa") }}
  ca.pem: {{ b64enc $ca.Cert }}
  ca.key: {{ b64enc $ca.Key }}
  {{- end }}
{{- else if .Values.tls.issuerRef }}
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-node
  labels: {{ include "decree.labels" . }}
spec:
  secretName: {{ $name }}-node
  issuerRef: {{ toJson .Values.tls.issuerRef }}
  privateKey: {algorithm: ECDSA, rotationPolicy: Always}
  commonName: node/{{ $name }}
  uris: ["decree:///node/{{ $name }}"]
  usages: [digital signature, server auth, client auth]
  ipAddresses: [127.0.0.1]
  dnsNames:
    {{- range include "decree.hosts" (list . "*") | splitList "," }}
    - {{ quote . }}
    {{- end }}
    {{- /* OpenSSL ignores a wildcard that is followed by a single label. */}}
    {{- range until 7 }}
    - {{ $name }}-{{ . }}.{{ $name }}
    {{- end }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-operator
  labels: {{ include "decree.labels" . }}
spec:
  secretName: {{ $name }}-operator
  issuerRef: {{ toJson .Values.tls.issuerRef }}
  privateKey: {algorithm: ECDSA, rotationPolicy: Always}
  commonName: operator/helm
  uris: ["decree:///operator/helm"]
  usages: [digital signature, client auth]
{{- end }}
