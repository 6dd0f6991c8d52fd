package kubernetes

import (
	"strings"
	"testing"
)

// testStopAll upgrades a release before the baseline. The operator first tries a rolling upgrade by
// mistake, which must leave the old majority running, and then stops all nodes as the manual says.
func testStopAll(t *testing.T, w *world) {
	term := w.newTerminal(t, "stop-all")
	stores := term.startStores()
	term.run("kubectl create secret generic databases --from-file=dsn")
	term.values["secrets"] = []string{"databases"}
	term.run("helm install decree " + workPath(stopAllVersion, "scripts/kubernetes/chart") + " -f values.yaml --set image=decree:" + stopAllVersion)
	term.run(manual("decree-ca"))
	term.connect()
	term.awaitReady(3, "decree:"+stopAllVersion)
	claims := term.claims()
	l := term.openBank(stores("/etc/decree-secrets/databases"), term.endpoints(3))
	l.during("upgrade from "+stopAllVersion, func() {
		stopWatching := term.watchMajority()
		term.mustFail(strings.TrimSpace(manual("helm upgrade"))+" --timeout 10s", "UPGRADE FAILED")
		term.retry("kubectl logs decree-2 | grep 'runs a release before 0.7.0'")
		term.awaitRollout("waiting: decree-2: not ready")
		l.awaitCommits()
		stopWatching()

		term.run(manual("delete statefulset decree --cascade=foreground"))
		term.awaitReady(3, newImage)
	})
	if term.claims() != claims {
		t.Fatalf("the claims changed from %s to %s", claims, term.claims())
	}
}
