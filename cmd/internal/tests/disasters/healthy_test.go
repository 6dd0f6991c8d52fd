package disasters

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/participants/loopback/ports"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// findingMessage is what a leader logs about unknown marker rows, whether or not it halts.
const findingMessage = "a database has commits that the log lacks"

func TestFullRestartsDoNotHalt(t *testing.T) {
	tier.From(t, tier.Verify)
	t.Parallel()
	w := newWorld(t)
	stop := w.startTraffic()
	w.awaitCommits(someCommits)
	half := w.crash(stop)
	w.start(w.Nodes...)
	w.awaitRow(w.billing, half)
	w.payNew(kinds...)

	w.crash(func() {}) // Traffic could leave the hot row locked until billing has been read.
	w.must(w.billing.server.Kill())
	w.start(w.Nodes...)
	w.payNew(batched) // It needs only PostgreSQL.
	w.must(w.billing.server.Restart(w.context()))
	w.audit()
	if found := w.logged(findingMessage); len(found) > 0 {
		t.Errorf("a leader doubted an intact log: %q", found)
	}
}

func TestStrayMarkerRowAndAFailoverDoNotHalt(t *testing.T) {
	tier.From(t, tier.Verify)
	t.Parallel()
	w := newWorld(t)
	w.payNew(kinds...)
	w.settle()
	w.insertMarkers(w.clusterID(), 1, time.Now(), time.Now())
	leader := w.leader()
	w.must(leader.Kill())
	w.payNew(kinds...)
	w.start(leader)
	poll.Until(t, "the new leader to report the rows", func() bool { return len(w.logged(findingMessage)) > 0 })
	w.audit()
}

func TestRehearsalDoesNotStopProduction(t *testing.T) {
	tier.From(t, tier.Verify)
	t.Parallel()
	w := newWorld(t)
	stop := w.startTraffic()
	w.awaitCommits(someCommits)
	backup, dir, raft := w.Path("decree.snap"), w.Path("rehearsal-data"), ports.ForTest(t)
	w.decree("snapshot", "save", backup) // It has undelivered decisions, which the copy sends too.
	w.awaitCommits(someCommits)
	w.decree("snapshot", "restore", backup, "--node-id", "r1", "--data-dir", dir, "--raft-advertise", raft, "--yes")
	rehearsal, err := w.Start("rehearsal", "server", "--node-id=r1", "--data-dir", dir, "--raft-addr", raft, "--grpc-addr", ports.ForTest(t),
		"--peers=r1="+raft, "--http-addr=", "--disk-headroom=4MiB", "--disk-reserve=4MiB")
	w.must(err)
	awaitLog := func(messages ...string) {
		poll.Until(t, "the copy to log "+strings.Join(messages, " or "), func() bool {
			log, err := rehearsal.Log()
			w.must(err)
			return slices.ContainsFunc(messages, func(m string) bool { return strings.Contains(log, m) })
		})
	}
	awaitLog("started coordinating transactions")
	w.awaitCommits(someCommits)
	stop()                                          // Production's batches could keep the scan from finishing.
	awaitLog(scanMessage, "the cluster has halted") // It halts when it sees a commit that is newer than its start.
	w.audit()
}
