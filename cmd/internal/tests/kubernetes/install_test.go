package kubernetes

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
)

// testDefaultInstall starts with only an image name. Its client is in another namespace and uses one address.
func testDefaultInstall(t *testing.T, w *world) {
	term := w.newTerminal(t, "platform")
	term.run(manual("helm install"))
	term.run(manual("decree-ca"))
	forward("127.0.0.1:7101", func() string { return term.endpoints(1)[0] }) // instead of kubectl port-forward
	term.retry(strings.TrimSpace(manual("context put")))
	term.connect()
	term.mustFail(`helm template decree scripts/kubernetes/chart --set image="$IMAGE" -s templates/certificates.yaml | kubectl apply -f -`, "immutable")

	before := term.pods()
	term.values["access"] = fmt.Sprintf("reader/bob token=sha256:%x\n", sha256.Sum256([]byte("bobs-token")))
	term.upgrade()
	term.retry("DECREE_CERT= DECREE_KEY= DECREE_TOKEN=bobs-token decree participant list")
	term.mustBeUntouched(before...)

	stores := term.startStores()
	term.run("kubectl create secret generic databases --from-file=dsn")
	term.values["secrets"] = []string{"databases"}
	term.upgrade()
	l := term.openBank(stores("/etc/decree-secrets/databases"), []string{"decree-client.platform.svc:7101"})

	l.during("wrong setting and rollback", func() {
		pods := term.pods()
		term.mustFail(strings.TrimSpace(manual("helm upgrade"))+" --set settings.leader_lease=1h --timeout 10s", "UPGRADE FAILED")
		term.retry("grep 'leader.lease' ../platform.decree-2.log")
		term.run("helm rollback decree")
		term.awaitReady(3, newImage)
		term.mustBeUntouched(pods[:2]...)
	})
	// Without the Secret, a pod is ready but lowers the failure tolerance.
	pods := term.pods()
	term.mustFail(strings.TrimSpace(manual("helm upgrade"))+" --set-json secrets=[] --timeout 10s", "UPGRADE FAILED")
	term.awaitRollout("decree-2 could not work as the leader")
	term.mustBeUntouched(pods[:2]...)
	term.upgrade()
	term.mustBeUntouched(pods[:2]...)

	l.during("upgrade behind one address", func() {
		term.defineKinds("monitoring.coreos.com", "ServiceMonitor", "PrometheusRule")
		term.values["metrics"] = object{"enabled": true, "serviceMonitor": true, "alertRules": true}
		term.upgrade()
		term.run("curl -fsS http://decree-0.decree.platform.svc:7501/metrics | grep ^decree_leader")
	})
}

const createBackupClaim = `echo 'kind: PersistentVolumeClaim
apiVersion: v1
metadata: {name: backups}
spec: {accessModes: [ReadWriteMany], resources: {requests: {storage: 1Gi}}}' | kubectl apply -f -`

// testCertManager issues what the chart's Certificates ask for, in place of cert-manager. It also backs up to a volume.
func testCertManager(t *testing.T, w *world) {
	term := w.newTerminal(t, "managed")
	term.defineKinds("cert-manager.io", "Certificate")
	term.startDatabase("orders", databases.Postgres, "pgx")
	term.run(`decree cert ca; decree cert issue operator ada
		kubectl create secret generic databases --from-file=ORDERS_DSN=dsn/orders
		` + createBackupClaim)
	term.values = object{
		"tls":              object{"issuerRef": object{"name": "decree"}},
		"envFrom":          []object{{"secretRef": object{"name": "databases"}}},
		"participantsFile": `no: {driver: postgres, dsn: "env:ORDERS_DSN", raw_sql: true}`,
		"backup":           object{"to": "/backups", "existingClaim": "backups", "interval": "10s"},
	}
	install := term.start(strings.TrimSpace(manual("helm install")) + " -f values.yaml")
	term.issue("decree-node")
	term.issue("decree-operator")
	term.finish(install)
	term.connect()
	term.run("decree participant check no")
	term.retry("decree snapshot inspect " + term.pods()[0].volumePath("backups"))

	term.issue("decree-node")
	for _, endpoint := range term.endpoints(3) {
		term.awaitCertificate(endpoint, term.path("certs/node-decree.pem"), term.path("certs/node-decree.key"))
	}
	term.values["podLabels"] = object{"team": "payments"}
	term.upgrade()
}

// issue writes the Secret of a cert-manager Certificate.
func (term *terminal) issue(certificate string) {
	var read struct {
		Spec struct {
			SecretName     string
			URIs, DNSNames []string
		}
	}
	term.retry("kubectl get certificate " + certificate)
	check(json.Unmarshal([]byte(term.run("kubectl get -o json certificate "+certificate)), &read))
	role, name, _ := strings.Cut(strings.TrimPrefix(read.Spec.URIs[0], "decree:///"), "/")
	term.run(fmt.Sprintf(`decree cert issue %s %q --replace
		kubectl create secret generic %s --from-file={ca.crt=certs/ca.pem,tls.crt=%[4]s.pem,tls.key=%[4]s.key} --dry-run=client -o yaml | kubectl apply -f -`,
		role, strings.TrimSuffix(name+"="+strings.Join(read.Spec.DNSNames, ","), "="), read.Spec.SecretName, "certs/"+role+"-"+name))
}

// defineKinds lets the API server store an operator's objects, without validating them.
func (term *terminal) defineKinds(group string, kinds ...string) {
	for _, kind := range kinds {
		term.run(fmt.Sprintf(`echo 'kind: CustomResourceDefinition
apiVersion: apiextensions.k8s.io/v1
metadata: {name: %[1]s.%[2]s}
spec:
  group: %[2]s
  scope: Namespaced
  names: {plural: %[1]s, kind: %[3]s}
  versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}]' |
			kubectl apply -f -`, strings.ToLower(kind)+"s", group, kind))
		term.retry("kubectl get " + kind)
	}
}

// testManifest upgrades the previous release without Helm.
func testManifest(t *testing.T, w *world) {
	term := w.newTerminal(t, "plain")
	term.run(manual("decree-certs"))
	term.installOldVersion()
	stop := term.watchMajority()
	defer stop()
	term.run(manual("kubectl apply"))
	term.run("timeout 300 scripts/kubernetes/upgrade.sh")
	term.awaitReady(3, newImage)
	stop()
	term.run(manual("delete pvc"))
	pods := term.awaitReady(3, newImage)

	// This is why the StatefulSet has the strategy OnDelete. Once it fails on all supported versions of
	// Kubernetes, the chart can use the built-in rolling update.
	term.hold(pods[0])
	term.run(`kubectl delete pod decree-0
		kubectl patch statefulset decree --patch '{"spec": {"updateStrategy": {"type": "RollingUpdate"}}}'
		kubectl rollout restart statefulset decree`)
	poll.Until(t, "the built-in rolling update to stop a second pod", func() bool { return !term.untouched(pods[2]) })
}
