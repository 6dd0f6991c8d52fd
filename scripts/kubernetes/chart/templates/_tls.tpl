{{/* Not empty if the certificates come from the chart's own authority. */}}
{{- define "decree.ownCA" }}
{{- if not (or .Values.tls.existingSecret .Values.tls.issuerRef) }}true{{ end }}
{{- end }}

{{/* The host names of a node's certificate, separated by commas. Takes the root context and a pod's name. */}}
{{- define "decree.hosts" }}
{{- $root := first . }}
{{- $name := include "decree.name" $root }}
{{- $namespace := $root.Release.Namespace }}
{{- range list (printf "%s.%s" (last .) $name) (printf "%s-client" $name) }}
{{- . }},{{ . }}.{{ $namespace }},{{ . }}.{{ $namespace }}.svc,{{ . }}.{{ $namespace }}.svc.{{ $root.Values.clusterDomain }},
{{- end }}
{{- range $root.Values.tls.extraHosts }}{{ . }},{{ end }}localhost
{{- end }}

{{/*
An init container that issues a certificate. Takes the root context, a role and a name. Helm cannot
issue it, because its functions cannot add the URI that names the role. No other container sees the
authority's key. Nothing renews the certificate while the pod runs, so it is valid for ten years.
*/}}
{{- define "decree.issue" -}}
- name: certificate
  {{- include "decree.smallContainer" (first .) | nindent 2 }}
  args:
    - cert
    - issue
    - {{ index . 1 }}
    - {{ index . 2 }}
    - --ca=/etc/decree-ca/ca.pem
    - --ca-key=/etc/decree-ca/ca.key
    - --dir=/etc/decree-issued
    - --lifetime=3650d
    - --replace
  env:
    - name: POD_NAME
      valueFrom: {fieldRef: {fieldPath: metadata.name}}
  volumeMounts:
    - {name: ca, mountPath: /etc/decree-ca, readOnly: true}
    - {name: issued, mountPath: /etc/decree-issued}
{{- end }}

{{- define "decree.certMounts" -}}
- {name: certs, mountPath: /etc/decree-certs, readOnly: true}
{{- if include "decree.ownCA" . }}
- {name: issued, mountPath: /etc/decree-issued, readOnly: true}
{{- end }}
{{- end }}

{{/* Takes the root context and the Secret to mount if the chart has no authority of its own. */}}
{{- define "decree.certVolumes" -}}
{{- $root := first . -}}
- name: certs
{{- if include "decree.ownCA" $root }}
  secret: {secretName: {{ include "decree.name" $root }}-ca, items: [{key: ca.pem, path: ca.pem}]}
- name: ca
  secret: {secretName: {{ include "decree.name" $root }}-ca, defaultMode: 0440}
- name: issued
  emptyDir: {medium: Memory}
{{- else }}
  secret: {secretName: {{ last . | quote }}, defaultMode: 0440}
{{- end }}
{{- end }}
