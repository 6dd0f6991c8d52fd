{{- $name := include "decree.name" . }}
{{- $labels := merge (include "decree.labels" . | fromYaml) (default dict .Values.metrics.labels) }}
{{- if .Values.metrics.serviceMonitor }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ quote $name }}
  labels: {{ toJson $labels }}
spec:
  selector: {matchLabels: {{ include "decree.labels" . }}}
  endpoints:
    - port: metrics
      interval: 15s
      relabelings: # the labels that the alert rules and the dashboard expect
        - {action: replace, targetLabel: job, replacement: decree}
        - {action: replace, targetLabel: cluster, replacement: {{ .Release.Namespace }}/{{ $name }}}
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
{{- end }}
{{- if .Values.metrics.alertRules }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ quote $name }}
  labels: {{ toJson $labels }}
spec:
  {{- .Files.Get "alerts.yaml" | nindent 2 }}
{{- end }}
