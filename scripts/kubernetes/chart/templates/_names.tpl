{{/*
The name of the StatefulSet, from which all other names follow. It cannot change, because the claims, the
nodes' IDs and their addresses contain it.

A subchart leaves the release's name to its parent, but existing nodes and their claims can have that name. So it
adds its own name only if it knows that the release has no such nodes: it can read the cluster and finds none,
or "enabled" is set. The result is stored, so that the cluster is read only once.
*/}}
{{- define "decree.name" }}
{{- if not .Values.fullnameOverride }}
  {{- $name := .Release.Name }}
  {{- if contains "/charts/" .Template.BasePath }}
    {{- $known := or (hasKey .Values "enabled") (not (include "decree.offline" .)) }}
    {{- if and $known (not (include "decree.usesReleaseName" .)) }}{{ $name = include "decree.subchartName" . }}{{ end }}
  {{- end }}
  {{- $_ := set .Values "fullnameOverride" $name }}
{{- end }}
{{- .Values.fullnameOverride }}
{{- end }}

{{- define "decree.subchartName" }}
{{- printf "%s-%s" .Release.Name .Chart.Name | lower | replace "_" "-" }}
{{- end }}

{{/* The default names that are not in use, separated by spaces. Nodes with such a name would be left behind. */}}
{{- define "decree.otherNames" }}
{{- $names := list .Release.Name }}
{{- if contains "/charts/" .Template.BasePath }}{{ $names = include "decree.subchartName" . | append $names }}{{ end }}
{{- include "decree.name" . | without $names | join " " }}
{{- end }}

{{/* Takes a StatefulSet. Not empty if it runs decree. */}}
{{- define "decree.runsNodes" }}
{{- if has "--config=/etc/decree/decree.yaml" (first .spec.template.spec.containers | dig "args" list) }}true{{ end }}
{{- end }}

{{/* Not empty under "helm template", which Argo CD runs. In a cluster, even an empty list has fields. */}}
{{- define "decree.offline" }}
{{- if not (lookup "apps/v1" "StatefulSet" .Release.Namespace "") }}true{{ end }}
{{- end }}

{{/* Not empty if nodes have the release's name, or have left their authority or their claims under it. */}}
{{- define "decree.usesReleaseName" }}
{{- $name := .Release.Name }}
{{- $namespace := .Release.Namespace }}
{{- with lookup "apps/v1" "StatefulSet" $namespace $name }}
  {{- include "decree.runsNodes" . }}
{{- else }}
  {{- if not (lookup "apps/v1" "StatefulSet" $namespace (include "decree.subchartName" .)) }}
    {{- $left := list (lookup "v1" "Secret" $namespace (print $name "-ca")) }}
    {{- range until 3 }}
    {{- $left = lookup "v1" "PersistentVolumeClaim" $namespace (printf "data-%s-%d" $name .) | append $left }}
    {{- end }}
    {{- range $left }}
      {{- $labels := dig "metadata" "labels" dict . }}
      {{- if and (eq (get $labels "app.kubernetes.io/name") $name) (not (hasKey $labels "app.kubernetes.io/instance")) }}true{{ end }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}
