// Package kubernetes tests the Helm chart, the manifest and the commands of docs/operate/kubernetes.md
// against a real kube-apiserver, kube-controller-manager and etcd.
//
// Stand-ins replace the scheduler and the kubelet (kubelet_test.go), the container runtime and the volumes
// (container_test.go), the cluster's DNS and kube-proxy (network_test.go), and Argo CD (argocd_test.go).
// Everything runs in private network, mount and process namespaces, so it cannot reach other hosts and leaves
// no process behind.
//
// The tests need root on Linux. Run them with scripts/kubernetes/test.sh.
package kubernetes
