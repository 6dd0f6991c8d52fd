package kubernetes

import (
	"bytes"
	"crypto/tls"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/decree-tx/decree/cmd/internal/harness/bank"
	"github.com/decree-tx/decree/participants/participanttest/brokers"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
)

// issueNodeCertificates replaces the Secret of the old manifest. That manifest mounts no other Secret, so
// this one also has the DSNs.
const issueNodeCertificates = `
	for n in 0 1 2 3 4; do decree cert issue node decree-$n=decree-$n.decree,decree-client --replace; done
	kubectl create secret generic decree-certs --from-file={dsn,certs/ca.pem,certs/node-decree-{0..4}.{pem,key}} --dry-run=client -o yaml | kubectl apply -f -`

// testLifecycle takes one cluster from the previous release's manifest to a restore, under load.
func testLifecycle(t *testing.T, w *world) {
	term := w.newTerminal(t, "default")
	stores := term.startStores()
	term.run("decree cert ca; decree cert issue operator ada; decree cert issue client web" + issueNodeCertificates)
	term.installOldVersion()
	term.connect()
	l := term.openBank(stores("/etc/decree-certs"), term.endpoints(3))

	term.useExampleValues(stores("/etc/decree-secrets/databases"))
	term.values["tls"] = object{"existingSecret": "decree-certs", "perNode": true, "operatorSecret": "ada"}
	term.run("kubectl create secret generic ada --from-file={ca.crt=certs/ca.pem,tls.crt=certs/operator-ada.pem,tls.key=certs/operator-ada.key}")

	l.during("move to the chart and upgrade", l.moveToChart)
	l.during("lost volume", l.loseVolume)
	l.during("reused addresses with stale DNS", l.swapAddresses)
	for _, volumes := range []string{"new", "retained"} {
		before := term.pods()
		revision := strings.TrimSpace(term.run("helm status decree -o json | jq .version"))
		command := map[string]string{"new": manual("helm upgrade"), "retained": "helm rollback decree " + revision}[volumes]
		l.during("scale to five on "+volumes+" volumes", l.grow)
		l.during("scale to three", func() { l.shrink(command) })
		term.mustBeUntouched(before...)
	}
	l.during("certificate renewal", l.renewCertificates)
	l.during("upgrade while a pod is down", l.upgradeWhileDown)
	l.restore()
	l.during("lost volume after the restore", l.loseVolume)
}

// useExampleValues takes the manual's values, starts the servers that they refer to, and adds the stores.
func (term *terminal) useExampleValues(stores []bank.AccountStore) {
	check(yaml.Unmarshal([]byte(manual("participants:")), &term.values))
	term.values["backup"].(object)["interval"] = "10s"
	for _, store := range stores {
		config := store.Registration().GetConfig().AsMap()
		config["driver"] = store.Registration().GetDriver()
		term.values["participants"].(object)[store.Name()] = config
	}
	term.startDatabase("orders", databases.Postgres, "pgx")
	url := "http://" + expose(brokers.SeaweedFS(term.t, "test", "secret").Address)
	term.env = append(term.env, "AWS_ENDPOINT_URL="+url, "AWS_REGION=us-east-1", "AWS_ACCESS_KEY_ID=test", "AWS_SECRET_ACCESS_KEY=secret")
	term.retry("curl -sS --fail-with-body -X PUT --aws-sigv4 aws:amz:us-east-1:s3 --user test:secret " + url + "/backups")
	term.run(`kubectl create secret generic databases --from-file=dsn
		env | grep ^AWS_ >aws.env; kubectl create secret generic object-store --from-env-file=aws.env`)
}

// moveToChart also crashes an old container after it has received the chart's ConfigMap.
func (l *load) moveToChart() {
	defer l.watchMajority()()
	l.mustFail(`helm install decree scripts/kubernetes/chart --set image="$IMAGE" --take-ownership`, "would not trust")
	old := l.pods()[0]
	l.kubelet.held.Store("default/decree-rollout", true)
	install := l.start(manual("--take-ownership"))
	l.retry("! grep log_store " + old.volumePath("config/decree.yaml"))
	l.signal(old, os.Kill)
	poll.Until(l.t, "the old container to restart", func() bool { return !l.untouched(old) })
	l.awaitReady(3, oldImage)
	l.kubelet.held.Delete("default/decree-rollout")
	l.finish(install)
	l.awaitReady(3, newImage)
	l.run("decree participant check orders; decree participant show ledger | grep /etc/decree-secrets")
}

func (l *load) loseVolume() {
	l.makeLeader(l.release + "-0")
	l.signal(l.pods()[0], os.Kill)
	l.run(strings.ReplaceAll(manual("delete pvc"), "decree", l.release))
	l.awaitReady(3, newImage)
}

func (l *load) makeLeader(name string) {
	poll.NoError(l.t, name+" to lead", func() error {
		if must(l.bank.Cluster.Admin.Status(l.t.Context())).GetLeader() == name {
			return nil
		}
		_, err := l.start("decree cluster transfer-leader " + name)()
		return err
	})
}

// swapAddresses restarts a follower with an outdated log at the leader's address, and the leader at the
// follower's. Each of them reaches itself under the other's name.
func (l *load) swapAddresses() {
	l.makeLeader("decree-0")
	pods := l.pods()
	thaw := l.network.freeze(l.namespace)
	l.kubelet.nextIP.Store(pods[0].key(), pods[1].Status.PodIP)
	l.kubelet.nextIP.Store(pods[1].key(), pods[0].Status.PodIP)
	release := l.hold(pods[1])
	l.run("kubectl delete pod decree-1")
	l.awaitCommits()
	l.run("kubectl delete pod decree-0")
	release()
	l.run("kubectl wait pod/decree-1 --for=jsonpath={.status.podIP}=" + pods[0].Status.PodIP)
	time.Sleep(10 * time.Second) // The records stay stale for many election timeouts.
	thaw()
	l.awaitReady(3, newImage)
}

func (l *load) grow() {
	l.values["replicas"] = 5
	l.upgrade()
	l.awaitReady(5, newImage)
}

func (l *load) shrink(command string) {
	defer l.watchMajority()()
	l.makeLeader("decree-4")
	l.values["replicas"] = 3
	before := l.pods()
	l.mustFail(command, "is still a member")
	l.mustBeUntouched(before...)
	l.run(manual("cluster remove"))
	l.run(command)
	l.awaitReady(3, newImage)
}

func (l *load) renewCertificates() {
	before := l.pods()
	l.run("decree cert issue client web --replace" + issueNodeCertificates)
	for i, endpoint := range l.endpoints(3) {
		name := l.path(fmt.Sprint("certs/node-decree-", i))
		l.awaitCertificate(endpoint, name+".pem", name+".key")
	}
	l.mustBeUntouched(before...)
}

func (term *terminal) awaitCertificate(endpoint, certificate, key string) {
	want := must(tls.LoadX509KeyPair(certificate, key)).Certificate[0]
	poll.Until(term.t, endpoint+" to present its new certificate", func() bool {
		conn := must(tls.Dial("tcp", endpoint, &tls.Config{InsecureSkipVerify: true}))
		defer conn.Close()
		return bytes.Equal(conn.ConnectionState().PeerCertificates[0].Raw, want)
	})
}

func (l *load) upgradeWhileDown() {
	defer l.watchMajority()()
	pods := l.pods()
	release := l.hold(pods[0])
	l.run("kubectl delete pod decree-0")
	l.values["settings"] = object{"retention": "7d", "max_retained": 2_000_000}
	upgrade := l.start(manual("helm upgrade"))
	l.awaitRollout("waiting: decree-0")
	l.awaitCommits()
	l.mustBeUntouched(pods[1:]...)
	release()
	l.finish(upgrade)
	if l.untouched(pods[1]) || l.untouched(pods[2]) {
		l.t.Fatal("the upgrade left an outdated pod")
	}
}

// restore replaces the idle cluster with a new release, which has its own certificate authority.
func (l *load) restore() {
	index := must(l.bank.Cluster.Admin.Status(l.t.Context())).GetAppliedIndex()
	l.retry(fmt.Sprintf("decree snapshot inspect s3://backups/decree -o json | jq -e '.index | tonumber >= %d'", index))
	delete(l.values, "tls")
	l.values["restore"] = object{"skew": "1s"}
	l.run(manual("restore.from"))
	l.mustFail(`helm install decree scripts/kubernetes/chart --set image="$IMAGE",restore.from=s3://backups/decree`, "data-decree-0 exists")

	l.release = "restored"
	l.run("rm -r certs\n" + strings.ReplaceAll(manual("decree-ca"), "decree-ca", "restored-ca"))
	l.connect()
	l.bank.Cluster = l.attach(l.endpoints(3))
	l.audit()
	l.run("helm upgrade restored scripts/kubernetes/chart --reuse-values") // These still include restore.from.
}
