#!/usr/bin/env bash
# usage: upgrade.sh [kubectl's flags, such as --context NAME]
# Restarts the pods of decree.yaml one at a time, with the last applied manifest. Each pod is
# evicted, which the API server refuses while another pod is not ready.
set -euo pipefail

namespace=$(kubectl "$@" config view --minify --output 'jsonpath={..namespace}')
evict() {
  kubectl "$@" create --raw "/api/v1/namespaces/${namespace:-default}/pods/$pod/eviction" --filename - >/dev/null <<JSON
{"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "$pod"}}
JSON
}
replicas=$(kubectl "$@" get statefulset decree --output 'jsonpath={.spec.replicas}')
for ((n = replicas - 1; n >= 0; n--)); do
  pod=decree-$n
  until evict "$@"; do sleep 5; done
  echo "$pod restarts"
done
