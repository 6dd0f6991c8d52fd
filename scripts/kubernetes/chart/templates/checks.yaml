{{- /* Rules between values, and between the values and a running release. This file renders nothing. */}}
{{- $name := include "decree.name" . }}
{{- $tls := .Values.tls }}
{{- if not (regexMatch "^[a-z][a-z0-9-]{0,51}$" $name) }}
{{- fail (printf "%s becomes a host name: give the release or fullnameOverride up to 52 lowercase letters, digits and hyphens, starting with a letter" $name) }}
{{- end }}
{{- if and $tls.existingSecret $tls.issuerRef }}
{{- fail "set only one of tls.existingSecret and tls.issuerRef" }}
{{- end }}
{{- if and (or $tls.perNode $tls.operatorSecret) (not $tls.existingSecret) }}
{{- fail "tls.perNode and tls.operatorSecret require tls.existingSecret" }}
{{- end }}
{{- if and .Values.participants .Values.participantsFile }}
{{- fail "set only one of participants and participantsFile" }}
{{- end }}
{{- $participants := .Values.participants | default (.Values.participantsFile | default "" | fromYaml) }}
{{- range $participant, $config := $participants }}
  {{- if not (and (kindIs "map" $config) (hasKey $config "driver")) }}
  {{- fail "participantsFile must be YAML that gives each participant a driver: check it with \"decree participant apply --dry-run\"" }}
  {{- end }}
{{- end }}
{{- if and $participants $tls.existingSecret (not $tls.operatorSecret) }}
{{- fail "registering participants with tls.existingSecret requires tls.operatorSecret" }}
{{- end }}
{{- if eq (hasPrefix "/" .Values.backup.to) (empty .Values.backup.existingClaim) }}
{{- fail "to back up to a volume, set both backup.existingClaim and a path in backup.to" }}
{{- end }}
{{- with .Values.restore.from }}
  {{- if and (hasPrefix "/" .) (not (and $.Values.backup.existingClaim (hasPrefix (clean $.Values.backup.to) .))) $.Release.IsInstall }}
  {{- fail "a path in restore.from must be inside backup.to, where backup.existingClaim is mounted" }}
  {{- end }}
{{- end }}
{{- /* The schema could check these references, but its error would show the secret. */}}
{{- range $participant, $config := $participants }}
  {{- range $key, $value := pick $config "dsn" "password" "token" "credentials" "sign" }}
    {{- if and $value (not (regexMatch "^(env:|file:/)" (toString $value))) }}
    {{- fail (printf "participants.%s.%s must be env:NAME or file:/PATH: keep the value itself in a Secret" $participant $key) }}
    {{- end }}
  {{- end }}
  {{- range regexFindAll "file:/etc/decree-secrets/[a-z0-9.-]+" (toJson $config) -1 }}
    {{- if not (has (base .) $.Values.secrets) }}
    {{- fail (printf "participants.%s refers to the Secret %s: add it to secrets" $participant (base .)) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- range $i, $line := regexSplit "\r\n?|\n" (default "" .Values.access) -1 }}
  {{- if not (regexMatch `^[\s\x{feff}]*(#|$)|/` $line) }}
  {{- fail (printf "line %d of access does not name an identity, such as client/web" (add1 $i)) }}
  {{- end }}
{{- end }}
{{- $access := regexReplaceAll `#[^\r\n]*` (default "" .Values.access) "" }}
{{- if and (regexMatch `\sparticipants=($|[^*]|\*\S)` $access) (not (regexMatch `client/\*[^\r\n]*\sparticipants=` $access)) }}
{{- fail "access limits participants, but a client that it does not name could use them all: add the line \"client/* participants=\" to give such clients none, or \"client/* participants=*\" to accept that" }}
{{- end }}
{{- if and (or .Values.metrics.serviceMonitor .Values.metrics.alertRules) (not .Values.metrics.enabled) }}
{{- fail "metrics.serviceMonitor and metrics.alertRules require metrics.enabled" }}
{{- end }}

{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
  {{- if and (include "decree.ownCA" $) (not (lookup "v1" "Secret" $.Release.Namespace (print $name "-ca"))) }}
  {{- fail "the running nodes would not trust a new certificate authority: set tls.existingSecret or tls.issuerRef" }}
  {{- end }}
  {{- /* A node that has been removed from the cluster is not ready. */}}
  {{- range untilStep (int $.Values.replicas) (int .spec.replicas) 1 }}
    {{- $pod := printf "%s-%d" $name . }}
    {{- range lookup "v1" "Pod" $.Release.Namespace $pod | dig "status" "conditions" list }}
      {{- if and (eq .type "Ready") (eq .status "True") }}
      {{- fail (printf "%s is still a member: before you lower replicas, run \"decree cluster remove %s\" and wait until the pod is not ready" $pod $pod) }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- else }}
  {{- range $other := include "decree.otherNames" . | splitList " " | compact }}
    {{- with lookup "apps/v1" "StatefulSet" $.Release.Namespace $other }}
      {{- if include "decree.runsNodes" . }}
      {{- fail (printf "the nodes cannot be renamed to %s: set fullnameOverride to %s" $name $other) }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}

{{- if and .Values.restore.from .Release.IsInstall }}
  {{- range until 7 }}
    {{- with lookup "v1" "PersistentVolumeClaim" $.Release.Namespace (printf "data-%s-%d" $name .) }}
    {{- fail (printf "cannot restore, because the claim %s exists: use another release name, or delete the release's claims" .metadata.name) }}
    {{- end }}
  {{- end }}
{{- end }}
