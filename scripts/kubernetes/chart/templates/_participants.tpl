{{/*
Helm reads values as YAML 1.1, and decree reads its files as YAML 1.2. Unless they are quoted, Helm turns
n, no, off, y, yes and on into booleans, and a key with such a name into "false" or "true". It also rounds
large integers. A template sees only the result. participantsFile avoids all that, because it is text.
*/}}

{{/* The participants as JSON, with the name of the only such setting restored: a service request's "no". */}}
{{- define "decree.participants" }}
{{- $all := deepCopy .Values.participants }}
{{- range $config := $all }}
  {{- range $request := pick $config "prepare" "commit" "abort" "lookup" }}
    {{- if and (kindIs "map" $request) (hasKey $request "false") (not (hasKey $request "no")) }}
    {{- $_ := unset (set $request "no" (get $request "false")) "false" }}
    {{- end }}
  {{- end }}
{{- end }}
{{- toJson $all }}
{{- end }}

{{/*
Takes a path and its value. Prints a line for each key and boolean that Helm may have rewritten.
Fails if a boolean cannot be right, or a number may have been rounded.
*/}}
{{- define "decree.rewritten" }}
{{- $path := first . }}
{{- $value := index . 1 }}
{{- if or (kindIs "map" $value) (kindIs "slice" $value) }}
  {{- range $key, $child := $value }}
    {{- if has $key (list "true" "false") }}{{ printf "the key %s.%s\n" $path $key }}{{ end }}
    {{- include "decree.rewritten" (list (printf "%s.%v" $path $key) $child) }}
  {{- end }}
{{- else if kindIs "bool" $value }}
  {{- $request := `(prepare|commit|abort|lookup)\.` }}
  {{- if regexMatch (printf `^participants\.[^.]+\.(catalogue\.[^.]+\.params|(%s)?(headers|form|values|returns|extensions))\.` $request) $path }}
  {{- fail (printf "%s must be a string, but Helm has read it as the boolean %v: put it in quotes" $path $value) }}
  {{- else if regexMatch (printf `^participants\.[^.]+\.%s(body|expect)\b` $request) $path }}
  {{- printf "%s: %v\n" $path $value }}
  {{- end }}
{{- else if and (kindIs "float64" $value) (or (ge $value 9007199254740992.0) (le $value -9007199254740992.0)) }}
  {{- fail (printf "%s is a number from 2^53 upwards, which Helm rounds: put it in quotes" $path) }}
{{- end }}
{{- end }}
