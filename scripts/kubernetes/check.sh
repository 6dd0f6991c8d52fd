#!/usr/bin/env bash
# Lints and renders the chart, tries wrong values, and checks that decree.yaml is current.
set -euo pipefail
cd "$(dirname "$0")"
PATH=$(./programs.sh helm):$PATH

fail() { printf 'check.sh: %s\n' "$*" >&2; exit 1; }

# renders VALUES TEXT: the chart accepts the values, and its output contains the text.
renders() {
  local out options=(chart --kube-version 1.34.0 --set "image=decree,$1")
  out=$(helm lint --strict "${options[@]}" 2>&1) || fail "$1: $out"
  out=$(helm template decree "${options[@]}" 2>&1) || fail "$1: $out"
  [[ $out == *"$2"* ]] || fail "$1 does not render $2"
}

# rejects VALUES TEXT: the chart rejects the values with an error that contains the text.
rejects() {
  local out
  ! out=$(helm template decree chart --set "image=decree,$1" 2>&1) || fail "$1 was accepted"
  [[ $out == *"$2"* ]] || fail "$1 was rejected without mentioning $2: $out"
}

renders replicas=5,participants.a.driver=postgres decree-4=decree-4.decree:7301
renders tls.issuerRef.name=ca,participants.a.driver=postgres decree:///node/decree
renders tls.existingSecret=nodes,tls.operatorSecret=ada,participants.a.driver=postgres 'secretName: ada'
renders metrics.enabled=true,metrics.serviceMonitor=true,metrics.alertRules=true 'alert: DecreeNoLeader'
renders 'restore.from=s3://backups,restore.downFor=5m' 'down-for=5m'
renders 'backup.to=/backups,backup.existingClaim=nfs,restore.from=/backups,secrets={a,b}' 'name: decree-restore'
renders 'participants.a.driver=postgres,participants.a.dsn=file:/etc/decree-secrets/db/a,secrets={db}' 'secretName: "db"'
renders $'access=# Teams\n\nclient/web rate=5\n' 'client/web rate=5'
renders settings.max_retained=2000000,settings.retention=7d --max-retained=2000000

rejects image= 'set image'
rejects replica=3 replica
rejects replicas=2 replicas
rejects settings.retension=7d retension
rejects settings.retention=7 retention
rejects settings.peers=a peers
rejects participants.a.dsn=env:A driver
rejects participants.a.driver=postgress driver
rejects participants.a.driver=postgres,participants.a.dsn=postgres://u:password@host/db 'in a Secret'
rejects participants.a.driver=postgres,participants.a.dsn=file:/etc/decree-secrets/db/a 'add it to secrets'
rejects access=garbage 'line 1 of access'
rejects backup.interval=0s interval
rejects restore.from=/backups backup.existingClaim
rejects backup.to=/backups backup.existingClaim
rejects metrics.serviceMonitor=true metrics.enabled
rejects tls.perNode=true tls.existingSecret
rejects tls.existingSecret=nodes,tls.issuerRef.name=ca 'only one'
rejects tls.existingSecret=nodes,participants.a.driver=postgres tls.operatorSecret

./manifest.sh | diff -u decree.yaml - || fail 'decree.yaml is out of date: run make manifest'
echo 'the chart is valid, and decree.yaml is current'
