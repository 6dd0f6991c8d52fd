package sim

import (
	"bytes"
	"context"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"github.com/decree-tx/decree/coordinator/meter"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

const (
	// prepareTimeout is the coordinator's setting. lockTimeout is shorter, as it is with real databases.
	prepareTimeout = 400 * time.Millisecond
	lockTimeout    = 250 * time.Millisecond
	// In a calm world with hot rows, the timeouts are long enough that only a deadlock can reach them.
	calmLockTimeout = 3 * time.Second
	calmTimeout     = 2 * calmLockTimeout

	// hotPrefix starts the payloads of transactions that always lock hot rows.
	hotPrefix = "hot"
	// noLockReports is the participant that cannot report lock waits, unless the world is calm.
	noLockReports = "dispatch"
)

// calmAndHot reports whether the world has only well-behaved clients and participants on hot rows.
func (p Plan) calmAndHot() bool { return p.Calm && p.HotRows }

func (p Plan) prepareTimeout() time.Duration {
	if p.calmAndHot() {
		return calmTimeout
	}
	return prepareTimeout
}

// locks returns a participant's locking behaviour in a world with hot rows.
func (p Plan) locks(participant string) participanttest.Locks {
	l := participanttest.Locks{Rows: rowsOf, Timeout: lockTimeout, Report: participant != noLockReports}
	if p.Calm {
		l.Timeout, l.Report = calmLockTimeout, true
	}
	if p.Seed%3 == 0 {
		l.Hint = hintOf
	}
	return l
}

// hintOf names the first row of most branches. Some hints are missing, and some are wrong.
func hintOf(payload []byte) string {
	switch rows, kind := rowsOf(participants.Branch{Payload: payload}), crc32.ChecksumIEEE(payload)/32%8; {
	case kind == 0:
		return "fees"
	case kind == 1 || len(rows) == 0:
		return ""
	default:
		return rows[0]
	}
}

// rowsOf derives the hot rows that a branch locks from its payload. Some branches lock both rows, in
// either order, so that deadlocks also form within one participant.
func rowsOf(b participants.Branch) []string {
	sum := crc32.ChecksumIEEE(b.Payload)
	if !bytes.HasPrefix(b.Payload, []byte(hotPrefix)) && sum/16%2 == 0 {
		return nil
	}
	switch sum % 16 {
	case 0, 1:
		return []string{"fees", "stock"}
	case 2, 3:
		return []string{"stock", "fees"}
	case 4, 5, 6:
		return []string{"fees"}
	default:
		return []string{"stock"}
	}
}

// startHotClients starts several clients that submit to the same participants at almost the same time, each
// with its branches shuffled. The participants are sometimes slow, but they do not fail.
func (w *World) startHotClients(in time.Duration) {
	shared := w.rng.Perm(len(participantNames))[:2+w.rng.IntN(2)]
	for range 2 + w.rng.IntN(3) {
		id, c := w.newID(), content{}
		for _, i := range w.rng.Perm(len(shared))[:2+w.rng.IntN(len(shared)-1)] {
			name := participantNames[shared[i]]
			c.branches = append(c.branches, txn.NewBranch(name, fmt.Append(nil, hotPrefix, w.rng.Uint32())))
			w.fakes[name].Script(participanttest.Prepare, id, participanttest.Answer{Delay: hotDelay(w.rng)})
		}
		w.mu.Lock()
		w.contents[id] = []content{c}
		w.mu.Unlock()
		w.startClient(in+between(w.rng, 0, 3*time.Millisecond), id, func(c1 *client) { c1.submit(id, c) })
	}
}

func hotDelay(rng *rand.Rand) time.Duration {
	if rng.IntN(12) == 0 {
		return between(rng, 20*time.Millisecond, 150*time.Millisecond)
	}
	return between(rng, 0, 6*time.Millisecond)
}

// reportingParticipant is a checkedParticipant whose fake reports lock waits.
type reportingParticipant struct {
	*checkedParticipant
	reporter participants.LockReporter
}

// LockWaits implements participants.LockReporter. The report is a little old when it arrives.
func (v reportingParticipant) LockWaits(ctx context.Context) ([]participants.LockWait, error) {
	if err := v.reachable(); err != nil {
		return nil, err
	}
	defer time.Sleep(time.Millisecond)
	return v.reporter.LockWaits(ctx)
}

// sequentialMeter is a meter.Meter that counts the transactions with sequential prepares.
type sequentialMeter struct{ count *atomic.Int64 }

func (m sequentialMeter) Decided(d meter.Decided) {
	if d.InOrder {
		m.count.Add(1)
	}
}

func (m sequentialMeter) Participant(string) meter.Participant               { return m }
func (sequentialMeter) Delivered(txn.TxID, time.Duration)                    {}
func (sequentialMeter) Refused(error)                                        {}
func (sequentialMeter) Unregistered(string)                                  {}
func (sequentialMeter) Called(txn.WorkKind, meter.CallResult, time.Duration) {}

// auditAbort checks that only a transaction that waited for a lock was aborted for a deadlock, and
// that nothing else aborts a transaction in a calm world with hot rows.
func (w *World) auditAbort(tx *txn.Transaction) {
	if !tx.Reason.Deadlock() {
		if w.plan.calmAndHot() {
			w.violation("%s was aborted although nothing failed: %s", tx.ID, tx.Reason)
		}
		return
	}
	w.Deadlocks++
	if at := tx.Branches[tx.Reason.Branch-1].Participant; !w.fakes[at].Waited(tx.ID) {
		w.violation("%s never waited for a lock at %s, and was aborted: %s", tx.ID, at, tx.Reason)
	}
}
