#!/usr/bin/env bash
# Prints decree.yaml, which is the chart without its jobs and generated keys. "make generate" saves it.
set -euo pipefail
cd "$(dirname "$0")"

bin=$(./programs.sh helm)
echo '# Three nodes with TLS, for use without Helm. See docs/operate/kubernetes.md.'
echo '# "make generate" generates this file from the chart.'
"$bin/helm" template decree chart --show-only=templates/{config,network,nodes}.yaml \
  --set "image=decree:$(sed -n 's/^appVersion: //p' chart/Chart.yaml),tls.existingSecret=decree-certs,tls.perNode=true" |
  sed '/^# Source: /d; /^$/d'
