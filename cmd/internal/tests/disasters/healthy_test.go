package disasters

import (
	"testing"
	"time"

	"github.com/decree-tx/decree/participants/participanttest/poll"
)

// findingMessage is what a leader logs about unknown marker rows, whether or not it halts.
const findingMessage = "a database has commits that the log lacks"

func TestFullRestartsDoNotHalt(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	stop := w.startTraffic()
	w.awaitCommits(someCommits)
	half := w.crash(stop)
	w.start(w.Nodes...)
	w.awaitRow(w.billing, half)
	w.payNew(kinds...)

	w.crash(w.startTraffic())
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
