#!/usr/bin/env bash
# usage: recover.sh POD [flags of "decree cluster recover", such as --yes]
# Runs "decree cluster recover" on the volume of a stopped node, in kubectl's current namespace. The image
# has no shell, so the command runs in a temporary pod with the nodes' image and user. Without --yes it
# changes nothing, and prints the node's last log entry. See docs/operate/kubernetes.md.
set -euo pipefail

fail() { printf 'recover.sh: %s\n' "$*" >&2; exit 1; }

[[ ${1-} =~ ^(.+)-[0-9]+$ ]] || { echo 'usage: recover.sh POD [--down-for DURATION] [--yes]' >&2; exit 2; }
nodes=${BASH_REMATCH[1]} claim=data-$1
shift

field() { kubectl get statefulset "$nodes" --output "jsonpath={.spec.$1}"; }
replicas=$(field replicas)
running=$(kubectl get pods --selector "app.kubernetes.io/name=$nodes" --output name)
if [ "$replicas" != 0 ] || grep -qx "pod/$nodes-[0-9]*" <<<"$running"; then
  fail "stop all nodes first: run \"kubectl scale statefulset $nodes --replicas 0\", and wait until the pods are gone"
fi
kubectl get persistentvolumeclaim "$claim" >/dev/null

args=
for arg; do args+=", '${arg//\'/\'\'}'"; done
spec=template.spec container='template.spec.containers[0]'
pod=$(kubectl create --output name --filename - <<YAML
apiVersion: v1
kind: Pod
metadata:
  generateName: $nodes-recover-
  labels: $(field template.metadata.labels | sed "s|\"app.kubernetes.io/name\":\"$nodes|&-recover|")
spec:
  restartPolicy: Never
  automountServiceAccountToken: false
  enableServiceLinks: false
  serviceAccountName: "$(field $spec.serviceAccountName)"
  securityContext: $(field $spec.securityContext)
  imagePullSecrets: $(field $spec.imagePullSecrets)
  nodeSelector: $(field $spec.nodeSelector)
  tolerations: $(field $spec.tolerations)
  priorityClassName: "$(field $spec.priorityClassName)"
  containers:
    - name: recover
      image: "$(field "$container.image")"
      securityContext: $(field "$container.securityContext")
      resources: $(field "$container.resources")
      args: [cluster, recover, --data-dir=/var/lib/decree$args]
      volumeMounts: [{name: data, mountPath: /var/lib/decree}]
  volumes: [{name: data, persistentVolumeClaim: {claimName: $claim}}]
YAML
)
trap 'kubectl delete "$pod" >/dev/null' EXIT

# An injected sidecar would keep the pod itself from ending.
echo "waiting for $pod" >&2
code=
while [ -z "$code" ]; do
  sleep 1
  state=$(kubectl get "$pod" --output 'jsonpath={.status.phase} {.status.containerStatuses[?(@.name=="recover")].state.terminated.exitCode}')
  code=${state#* }
  [ "$state" != 'Failed ' ] || fail "$pod did not start: $(kubectl get "$pod" --output 'jsonpath={.status.message}')"
done
kubectl logs "$pod" --container recover
exit "$code"
