package kubernetes

import (
	"path/filepath"
	"regexp"
	"testing"
)

// testRecovery upgrades a release of the old chart, and takes it through both recovery procedures. One
// volume has all commits each time, so the audit must find nothing.
func testRecovery(t *testing.T, w *world) {
	term := w.newTerminal(t, "recovery")
	stores := term.startStores()
	term.run("kubectl create secret generic databases --from-file=dsn")
	term.values["secrets"] = []string{"databases"}
	term.run("helm install decree " + oldChart() + " -f values.yaml --set image=" + oldImage)
	term.run(manual("decree-ca"))
	term.connect()
	l := term.openBank(stores("/etc/decree-secrets/databases"), term.endpoints(3))
	l.during("upgrade from the chart of "+oldVersion, func() {
		defer term.watchMajority()()
		term.run(`helm upgrade decree scripts/kubernetes/chart --reuse-values --set image="$IMAGE"`)
		term.awaitReady(3, newImage)
	})
	term.mustFail("scripts/kubernetes/recover.sh decree-1 --yes", "stop all nodes first")

	l.loseTwoVolumes()
	l.recoverFromPod1()
	l.during("after the loss of two volumes", func() {})

	l.haltOnOldVolumes()
	l.recoverFromPod1()
	l.during("growing after the halt", l.grow) // The procedure must leave Helm in charge of the replicas.
}

func (l *load) loseTwoVolumes() {
	l.run("kubectl delete --wait=false pvc/data-decree-{0,2} pod/decree-{0,2}")
	l.retry("kubectl logs decree-0 | grep 'no peer knows a leader'")
}

// haltOnOldVolumes starts pods 0 and 2 on copies of their volumes that lack some commits, and then pod 1.
func (l *load) haltOnOldVolumes() {
	var volumes []string
	for _, i := range []int{0, 2} {
		volumes = append(volumes, must(filepath.EvalSymlinks(l.pods()[i].volumePath("data"))))
	}
	whileStopped := func(script string) {
		var releases []func()
		for _, p := range l.pods() {
			releases = append(releases, l.hold(p))
		}
		l.run("kubectl delete --wait=false pod/decree-{0,1,2}") // Its wait can miss a pod's replacement.
		l.retry(`test "$(kubectl get pod/decree-{0,1,2} -o jsonpath={.items[*].status.phase})" = "Pending Pending Pending"`)
		sh(`for volume; do `+script+`; done`, volumes...)
		releases[0]()
		releases[2]()
		l.retry("kubectl wait --for=condition=Ready pod/decree-0 pod/decree-2")
	}
	release := l.hold(l.pods()[1])
	whileStopped(`cp -a "$volume" "$volume.old"`)
	release()
	l.awaitReady(3, newImage)
	l.during("after the volume snapshots", func() {})
	whileStopped(`rm -r "$volume"; mv "$volume.old" "$volume"`)
	l.retry("{ decree status 2>&1 || true; } | grep halted")
	release()
	l.retry("{ decree status 2>&1 || true; } | grep 'recover on the data directory of decree-1'")
}

// recoverFromPod1 follows the manual, whose example has that pod as the survivor.
func (l *load) recoverFromPod1() {
	_, err := l.start(manual("--replicas 0"))()
	if err == nil || !regexp.MustCompile(`(?s)decree-1 has entries up to \d+.*nothing was changed`).MatchString(err.Error()) {
		l.t.Fatalf("want the last log entry, got %v", err)
	}
	l.mustFail("scripts/kubernetes/recover.sh decree-7", "data-decree-7")
	l.run(manual("--yes")) // Waiting for --down-for is unnecessary, because all processes share one clock.
	l.awaitReady(3, newImage)
	// The log's last decision is in doubt. No transfer was running, so it is an abort unless a database proves it.
	l.retry(`{ decree tx decide --all --as evident --reason test --yes &&
		decree tx decide --all --as aborted --reason test --yes && decree status; }`)
	l.audit()
}
