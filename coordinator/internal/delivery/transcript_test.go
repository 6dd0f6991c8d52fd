package delivery

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"

	"github.com/decree-tx/decree/fsm/txn"
)

var start = time.Unix(1_700_000_000, 0)

// TestTranscripts runs the golden transcripts in testdata. Each directive is one event. Its output is the
// calls that follow, and then each delivery with its reason for waiting.
//
//	config slots=N run=N
//	commit NAME... index=N keys=(A, B)   also abort; flags: deferred, inherited, preparing, unsequenced
//	sequence before=N                    implied by commit, unless that is unsequenced
//	ack NAME followers=N                 a call succeeds
//	fail NAME times=N                    flags: undeliverable, throttle=D; time passes between attempts
//	databases NAME                       flags, also for commit: committing, stalled
//	end-batch NAME                       flag: committed; its members were added with batch=NAME
//	postpone NAME throttle=D             the driver asks to be called again after D
//	vote NAME, suspend NAME, remove NAME, retry NAME, hold position=N, end-hold
//	wake                                 time passes until Acts.WakeAt
//
// Every random pause has its maximum length.
func TestTranscripts(t *testing.T) {
	datadriven.Walk(t, "testdata", func(t *testing.T, path string) {
		tr := &transcript{now: start, calls: map[txn.TxID]Call{}}
		tr.Config = Config{Slots: 4, Timeout: 5 * time.Second, Backoff: Backoff{time.Second, 8 * time.Second, func(n time.Duration) time.Duration { return n - 1 }}}
		datadriven.RunTest(t, path, func(t *testing.T, d *datadriven.TestData) string {
			tr.out.Reset()
			tr.play(t, d)
			tr.dispatch()
			return tr.out.String() + tr.summary()
		})
	})
}

type transcript struct {
	Scheduler
	now, wakeAt time.Time
	calls       map[txn.TxID]Call // in flight
	out         strings.Builder
}

func idOf(name string) (id txn.TxID) {
	copy(id[:], name)
	return id
}

func nameOf(id txn.TxID) string { return strings.TrimRight(string(id[:]), "\x00") }

func (tr *transcript) play(t *testing.T, d *datadriven.TestData) {
	var index, before, position uint64
	var keys []string
	var batch string
	var throttle time.Duration
	followers, times := 0, 1
	for key, value := range map[string]any{
		"slots": &tr.Slots, "run": &tr.MaxRun, "index": &index, "before": &before, "position": &position,
		"keys": &keys, "throttle": &throttle, "followers": &followers, "times": &times, "batch": &batch,
	} {
		d.MaybeScanArgs(t, key, value)
	}
	var ids []txn.TxID
	for _, arg := range d.CmdArgs {
		if arg.Key[0] <= 'Z' { // names begin with a capital
			ids = append(ids, idOf(arg.Key))
		}
	}
	switch d.Cmd {
	case "config":
	case "commit", "abort":
		kind := map[string]txn.WorkKind{"commit": txn.CommitBranch, "abort": txn.AbortBranch}[d.Cmd]
		for _, id := range ids {
			tr.Add(Delivery{id, txn.Work{Kind: kind, Branch: 1}, index, slices.Clone(keys), d.HasArg("deferred"), d.HasArg("inherited"), d.HasArg("preparing"), databasesIn(d), idOf(batch)}, tr.now)
		}
		if !d.HasArg("unsequenced") {
			tr.Sequence(index + 1)
		}
	case "sequence":
		tr.Sequence(before)
	case "ack":
		tr.finish(t, ids[0], Result{Outcome: Acknowledged, Followers: followers})
	case "fail":
		r := Result{Outcome: Failed, Wait: throttle}
		if d.HasArg("undeliverable") {
			r.Outcome = Undeliverable
		} else if throttle > 0 {
			r.Outcome = Throttled
		}
		for range times - 1 {
			tr.finish(t, ids[0], r)
			tr.dispatch()
			tr.now = tr.wakeAt
			tr.dispatch()
		}
		tr.out.Reset()
		tr.finish(t, ids[0], r)
	case "databases":
		tr.SetDatabases(ids[0], databasesIn(d))
	case "end-batch":
		for _, member := range tr.EndBatch(ids[0], d.HasArg("committed")) {
			fmt.Fprintf(&tr.out, "acknowledge %s\n", nameOf(member.ID))
		}
	case "postpone":
		tr.finish(t, ids[0], Result{Outcome: Postponed, Wait: throttle})
	case "vote":
		tr.PrepareEnded(ids[0], txn.VoteCommit)
	case "suspend":
		tr.Suspend(ids[0])
	case "remove":
		tr.Remove(ids[0])
	case "retry":
		tr.RetryNow(ids[0], tr.now)
	case "hold":
		tr.Hold(position)
	case "end-hold":
		tr.EndHold()
	case "wake":
		tr.now = tr.wakeAt
	default:
		t.Fatalf("unknown directive %q", d.Cmd)
	}
}

func databasesIn(d *datadriven.TestData) Databases {
	switch {
	case d.HasArg("committing"):
		return Committing
	case d.HasArg("stalled"):
		return Stalled
	}
	return Committed
}

func (tr *transcript) finish(t *testing.T, id txn.TxID, r Result) {
	c, ok := tr.calls[id]
	if !ok {
		t.Fatalf("%s is not in flight", nameOf(id))
	}
	delete(tr.calls, id)
	tr.Finish(c, r, tr.now)
}

func (tr *transcript) dispatch() {
	acts := tr.Dispatch(tr.now)
	for _, c := range acts.Calls {
		tr.calls[c.ID] = c
		fmt.Fprintf(&tr.out, "send %s", nameOf(c.ID))
		for _, f := range c.Followers {
			fmt.Fprintf(&tr.out, "+%s", nameOf(f.ID))
		}
		tr.out.WriteString("\n")
	}
	if tr.wakeAt = acts.WakeAt; !tr.wakeAt.IsZero() {
		fmt.Fprintf(&tr.out, "wake in %s\n", tr.wakeAt.Sub(tr.now))
	}
}

func (tr *transcript) summary() string {
	var all []string
	for id := range tr.entries {
		status := tr.Status(id, tr.now)
		text := fmt.Sprintf("%s:%s", nameOf(id), status.Reason)
		if status.Behind != nil {
			text += "(behind " + nameOf(status.Behind.ID) + ")"
		}
		all = append(all, text)
	}
	slices.Sort(all)
	return fmt.Sprint(all)
}
