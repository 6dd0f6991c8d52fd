#!/usr/bin/env bash
# Lints and renders the chart, tries wrong values, and checks that decree.yaml is current.
set -euo pipefail
cd "$(dirname "$0")"
PATH=$(./programs.sh helm):$PATH

fail() { printf 'check.sh: %s\n' "$*" >&2; exit 1; }

# The checks use a copy, as users do. A link to a file outside the chart would not survive that.
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cp -RP chart "$work/decree"
# "helm template" does not print the notes.
echo '{kind: ConfigMap, apiVersion: v1, metadata: {name: notes}, data: {text: {{ include (print .Template.BasePath "/NOTES.txt") . | toJson }}}}' \
  >"$work/decree/templates/notes.yaml"
cmp -s {../monitoring,chart}/alerts.yaml || fail 'the alert rules are out of date: cp scripts/monitoring/alerts.yaml scripts/kubernetes/chart'

# use_values VALUES sets options. The values are in the format of --set, or YAML in braces.
use_values() {
  options=("$work/decree" --set "image=decree,$1")
  if [[ $1 == '{'* ]]; then
    echo "$1" >"$work/values.yaml"
    options=("$work/decree" --set image=decree --values "$work/values.yaml")
  fi
}

# renders VALUES TEXT: the chart accepts the values, and its output or its notes contain the text.
renders() {
  local out options
  use_values "$1"
  out=$(helm lint --strict --kube-version 1.34.0 "${options[@]}" 2>&1) || fail "$1: $out"
  out=$(helm template decree "${options[@]}" 2>&1) || fail "$1: $out"
  [[ $out == *"$2"* ]] || fail "$1 does not render $2"
}

# rejects VALUES TEXT: the chart rejects the values with an error that contains the text.
rejects() {
  local out options
  use_values "$1"
  ! out=$(helm template decree "${options[@]}" 2>&1) || fail "$1 was accepted"
  [[ $out == *"$2"* ]] || fail "$1 was rejected without mentioning $2: $out"
}

renders replicas=5,participants.a.driver=postgres decree-4=decree-4.decree:7301
renders tls.issuerRef.name=ca,participants.a.driver=postgres decree:///node/decree
renders tls.existingSecret=nodes,tls.operatorSecret=ada,participants.a.driver=postgres 'secretName: "ada"'
renders metrics.enabled=true,metrics.serviceMonitor=true,metrics.alertRules=true 'alert: DecreeNoLeader'
renders 'restore.from=s3://backups,restore.downFor=5m' 'down-for=5m'
renders 'backup.to=/backups,backup.existingClaim=nfs,restore.from=/backups,secrets={a,b}' 'name: decree-restore'
renders 'participants.a.driver=postgres,participants.a.dsn=file:/etc/decree-secrets/db/a,secrets={db}' 'secretName: "db"'
renders $'access=# Teams\n\nclient/web rate=5\n' 'client/web rate=5'
renders settings.max_retained=2000000,settings.retention=7d --max-retained=2000000
renders user.uid=1000680000,user.gid=0 $'runAsUser: 1000680000\n        runAsGroup: 0\n        fsGroup: 0'
renders user.assigned=true $'runAsNonRoot: true\n        fsGroupChangePolicy'
renders user=null 'runAsUser: 65532'
renders '{podLabels: {team: pay, app.kubernetes.io/name: x}}' $'app.kubernetes.io/name: decree\n        team: pay'
renders '{jobAnnotations: {a: b, helm.sh/hook: test}}' $'a: b\n    argocd.argoproj.io/hook: Sync'
renders fullnameOverride=tx tx-2=tx-2.tx:7301

rejects image= 'set image'
rejects replica=3 replica
rejects user.uid=0 uid
rejects fullnameOverride=Tx 'host name'
rejects replicas=2 replicas
rejects settings.retension=7d retension
rejects settings.retention=7 retention
rejects settings.peers=a peers
rejects participants.a.dsn=env:A driver
rejects participants.a.driver=postgress driver
rejects participants.a.driver=postgres,participants.a.dsn=postgres://u:password@host/db 'in a Secret'
rejects participants.a.driver=postgres,participants.a.dsn=file:/etc/decree-secrets/db/a 'add it to secrets'
rejects access=garbage 'line 1 of access'
rejects '{access: "client/web participants=orders\n# client/* participants="}' 'add the line'
renders '{access: "client/web participants=orders\nclient/* max-timeout=1m participants="}' 'client/web participants=orders'
renders '{access: "client/web participants=*"}' 'client/web participants=*'
rejects backup.interval=0s interval
rejects restore.from=/backups backup.existingClaim
rejects backup.to=/backups backup.existingClaim
rejects metrics.serviceMonitor=true metrics.enabled
rejects tls.perNode=true tls.existingSecret
rejects tls.existingSecret=nodes,tls.issuerRef.name=ca 'only one'
rejects tls.existingSecret=nodes,participants.a.driver=postgres tls.operatorSecret

# Helm reads values as YAML 1.1.
renders '{participants: {a: {driver: service, prepare: {no: [402]}}}}' '{\"no\":[402]}'
renders '{participants: {a: {driver: service, lookup: {"no": [402]}}}}' '{\"no\":[402]}'
renders '{participants: {a: {driver: service, commit: {body: {on: 1}}}}}' 'the key participants.a.commit.body.true'
renders '{participants: {a: {driver: service, commit: {body: {country: NO}}}}}' 'participants.a.commit.body.country: false'
rejects '{participants: {a: {driver: service, commit: {body: [9007199254740993]}}}}' 'participants.a.commit.body.0 is a number from 2^53'
renders '{participants: {a: {driver: service, commit: {body: [9007199254740991, "9007199254740993"]}}}}' '[9007199254740991,\"9007199254740993\"]'
renders '{participants: {a: {driver: postgres, raw_sql: yes, catalogue: {values: {batch: true, params: ["y"]}}}}}' '[\"y\"]'
renders '{participantsFile: "n: {driver: service, commit: {body: {on: NO}}}"}' 'participants.yaml: "n: {driver: service, commit: {body: {on: NO}}}"'
renders '{settings: {log_level: off}}' --log-level=off
renders '{user: null}' 'runAsUser: 65532' # as --reuse-values leaves the values of a release that 0.5.0 installed
renders '{tls: {existingSecret: "no"}}' 'secretName: "no"'
rejects '{participants: {a: {driver: postgres, catalogue: {move: {params: [x, y]}}}}}' 'move.params.1 must be a string'
rejects '{participants: {a: {driver: service, commit: {form: {country: NO}}}}}' 'form.country must be a string'
rejects '{participantsFile: "a: {driver: postgres, dsn: postgres://u:password@host/db}"}' 'in a Secret'
rejects '{participantsFile: "a: ["}' 'must be YAML'
rejects '{participantsFile: "a: {driver: kv}", participants: {b: {driver: kv}}}' 'only one'

# names_nodes VALUES NAME: as a subchart of the release "shop", the chart gives its nodes the name.
mkdir -p "$work/shop/charts"
cp -R "$work/decree" "$work/shop/charts"
echo '{apiVersion: v2, name: shop, version: 1.0.0, dependencies: [{name: decree, version: "*", condition: decree.enabled}]}' >"$work/shop/Chart.yaml"
names_nodes() {
  [[ $(helm template shop "$work/shop" --set "decree.image=decree,$1") == *"serviceName: \"$2\""* ]] || fail "$1 does not name the nodes $2"
}
names_nodes decree.enabled=true,global.region=eu shop-decree
names_nodes decree.replicas=3 shop # These values could be those of existing nodes with the release's name.
names_nodes decree.enabled=true,decree.fullnameOverride=shop shop

./manifest.sh | diff -u decree.yaml - || fail 'decree.yaml is out of date: run make generate'
echo 'the chart is valid, and decree.yaml is current'
