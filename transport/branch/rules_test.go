package branch

// A participant's safety rules (R8, R9 and R11) are implemented twice: in participants/record.go
// for decree's own drivers, and in record.go for the SDK, which must not import the server. This
// file holds both to one table.

import (
	"errors"
	"testing"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// ruleStep is one message for the branch under test, and its expected outcome.
type ruleStep struct {
	call    string // prepare, commit, abort, or other: a message for another branch
	epoch   uint64
	expired bool   // the message carries a horizon that is later than the txid
	content string // the payload of a prepare
	// resource is how the resource votes on a prepare. Without it the resource must not be asked.
	resource *participants.Vote

	answer string
	state  string // the record's state afterwards
}

func TestSafetyRules(t *testing.T) {
	const (
		tooOld    = "no: the transaction id is older than the retention horizon"
		tombstone = "conflict: the branch was already aborted"
	)
	votes := func(v participants.Vote, answer, state string) ruleStep {
		return ruleStep{call: "prepare", resource: &v, answer: answer, state: state}
	}
	prepared := votes(participants.Yes().With("id 17"), "yes: id 17", "prepared")
	refused := votes(participants.No("no money"), "no: no money", "aborted")
	committed := ruleStep{call: "commit", answer: "done", state: "committed"}
	aborted := ruleStep{call: "abort", answer: "done", state: "aborted"}

	for name, steps := range map[string][]ruleStep{
		"a repeated prepare gets the same vote and result": {prepared,
			{call: "prepare", answer: "yes: id 17", state: "prepared"}},
		"a prepare with other content is refused": {prepared,
			{call: "prepare", content: "other", answer: "no: the branch is already prepared with a different payload", state: "prepared"}},
		"a prepare after the commit votes yes without a result": {prepared, committed,
			{call: "prepare", answer: "yes: ", state: "committed"}},
		"a prepare with other content is refused after the commit": {prepared, committed,
			{call: "prepare", content: "other", answer: "no: the branch is already committed with a different payload", state: "committed"}},
		"a prepare after the abort is refused": {prepared, aborted,
			{call: "prepare", answer: tombstone, state: "aborted"}},
		"an abort that overtakes its prepare leaves a tombstone": {aborted,
			{call: "prepare", answer: tombstone, state: "aborted"}},
		"a no vote is unchanged, even after the abort": {refused,
			{call: "prepare", answer: "no: no money", state: "aborted"}, aborted,
			{call: "prepare", answer: "no: no money", state: "aborted"}},
		"a conflict stays a conflict": {votes(participants.Conflict("a seat is held"), "conflict: a seat is held", "aborted"),
			{call: "prepare", answer: "conflict: a seat is held", state: "aborted"}},
		"a conflict without a reason stays the same": {votes(participants.Conflict(""), "conflict: ", "aborted"),
			{call: "prepare", answer: "conflict: ", state: "aborted"}},

		"a commit can be repeated": {prepared, committed, committed},
		"an abort can be repeated": {prepared, aborted, aborted},
		"a commit after the abort is damage": {prepared, aborted,
			{call: "commit", answer: "heuristic abort", state: "aborted"}},
		"a commit after a no vote is damage": {refused,
			{call: "commit", answer: "heuristic abort", state: "aborted"}},
		"an abort after the commit is damage": {prepared, committed,
			{call: "abort", answer: "heuristic commit", state: "committed"}},
		"a commit of an unknown branch is damage and closes the branch": {
			{call: "commit", answer: "heuristic abort", state: "aborted"},
			{call: "prepare", answer: "no: a commit arrived while the branch was not prepared", state: "aborted"}},

		"a new branch before the horizon is refused": {
			{call: "prepare", expired: true, answer: tooOld, state: "unknown"}},
		"a prepared branch outlives the horizon and commits": {prepared,
			{call: "prepare", expired: true, answer: "yes: id 17", state: "prepared"}, committed},
		"a prepared branch outlives the horizon and aborts": {prepared,
			{call: "abort", expired: true, answer: "done", state: "aborted"}},
		"a commit of a forgotten branch is a hazard": {
			{call: "commit", expired: true, answer: "heuristic hazard", state: "unknown"}},
		"an abort of a forgotten branch leaves no record": {
			{call: "abort", expired: true, answer: "done", state: "unknown"}},
		"the horizon never goes back": {
			{call: "abort", epoch: 7, expired: true, answer: "done", state: "unknown"},
			{call: "prepare", epoch: 7, answer: tooOld, state: "unknown"},
			{call: "prepare", epoch: 8, answer: tooOld, state: "unknown"}},

		"an older epoch is refused and changes nothing": {prepared,
			{call: "prepare", epoch: 7, answer: "yes: id 17", state: "prepared"},
			{call: "prepare", epoch: 6, answer: "stale epoch", state: "prepared"},
			{call: "abort", epoch: 6, answer: "stale epoch", state: "prepared"},
			{call: "commit", epoch: 6, answer: "stale epoch", state: "prepared"},
			{call: "commit", epoch: 7, answer: "done", state: "committed"}},
		"an older epoch does not raise the horizon": {
			{call: "other", epoch: 7, answer: "done", state: "unknown"},
			{call: "abort", epoch: 6, expired: true, answer: "stale epoch", state: "unknown"},
			{call: "prepare", epoch: 7, resource: new(participants.Yes()), answer: "yes: ", state: "prepared"}},
	} {
		for implementation, rules := range map[string]safetyRules{"participants": &driverRules{}, "branch": &sdkRules{}} {
			t.Run(name+"/"+implementation, func(t *testing.T) {
				for i, step := range steps {
					if answer, state := rules.apply(t, step); answer != step.answer || state != step.state {
						t.Fatalf("step %d, %s: answered %q in state %s, want %q in state %s",
							i+1, step.call, answer, state, step.answer, step.state)
					}
				}
			})
		}
	}
}

// safetyRules keeps one branch's record and its cluster's fence, using one implementation.
type safetyRules interface {
	apply(t *testing.T, step ruleStep) (answer, state string)
}

// branch returns the step's message in the terms of the participants package.
func (s ruleStep) branch() participants.Branch {
	b := participants.Branch{
		Cluster: "c", TxID: txn.TxID{0: 1, 6: 0x70, 8: 0x80}, Number: 1, Epoch: s.epoch,
		Digest: txn.NewBranch("bank", []byte(s.content)).Digest,
	}
	// A txid that is exactly at the horizon has not expired.
	b.Horizon = b.TxID.Time()
	if s.expired {
		b.Horizon = b.Horizon.Add(time.Millisecond)
	}
	return b
}

// checkAsked fails unless the resource is asked exactly when the step expects it.
func (s ruleStep) checkAsked(t *testing.T, asked bool) {
	t.Helper()
	if want := s.resource != nil; asked != want {
		t.Fatalf("the resource was asked: %t, want %t", asked, want)
	}
}

func describeVote(yes, retry bool, result, reason string) string {
	switch {
	case yes:
		return "yes: " + result
	case retry:
		return "conflict: " + reason
	default:
		return "no: " + reason
	}
}

// driverRules uses participants/record.go.
type driverRules struct {
	fence  participants.Fence
	record participants.Record
}

func (r *driverRules) apply(t *testing.T, step ruleStep) (answer, state string) {
	answer = r.answer(t, step)
	return answer, r.record.Status.String()
}

func (r *driverRules) answer(t *testing.T, step ruleStep) string {
	b := step.branch()
	var err error
	if r.fence, err = r.fence.Admit(b); errors.Is(err, participants.ErrStaleEpoch) {
		return "stale epoch"
	}
	switch step.call {
	case "prepare":
		v, known := r.record.Prepare(r.fence, b)
		step.checkAsked(t, !known)
		if !known {
			v = *step.resource
			r.record = participants.Refused(v)
			if v.Kind == txn.VoteCommit {
				r.record = b.Prepared()
				r.record.Result = v.Result
			}
		}
		return describeVote(v.Kind == txn.VoteCommit, v.Retry, v.Result, v.Reason)
	case "commit":
		r.record, err = r.record.Commit(r.fence, b)
	case "abort":
		r.record, err = r.record.Abort(r.fence, b)
	}
	var h *participants.Heuristic
	if errors.As(err, &h) {
		return map[txn.Receipt]string{
			txn.HeuristicAbort: "heuristic abort", txn.HeuristicCommit: "heuristic commit", txn.HeuristicHazard: "heuristic hazard",
		}[h.Receipt]
	}
	if err != nil {
		t.Fatal(err)
	}
	return "done"
}

// sdkRules uses record.go.
type sdkRules struct {
	fence  Fence
	record Record
}

func (r *sdkRules) apply(t *testing.T, step ruleStep) (answer, state string) {
	answer = r.answer(t, step)
	return answer, r.record.State.String()
}

func (r *sdkRules) answer(t *testing.T, step ruleStep) string {
	b := step.branch()
	m := message{id: txid(b.TxID), epoch: b.Epoch, horizon: int64(b.Horizon), digest: b.Digest[:]}
	var err error
	if r.fence, err = r.fence.admit(m); errors.Is(err, errStaleEpoch) {
		return "stale epoch"
	}
	var d decision
	switch step.call {
	case "prepare":
		return r.prepare(t, step, m)
	case "commit":
		d = commitDecision()
	case "abort":
		d = abortDecision()
	default:
		return "done"
	}
	known, closing, err := d.answer(r.record, r.fence.expired(m.id))
	if !known {
		r.record, err = d.record(r.record, nil)
	} else if closing != nil {
		r.record = *closing
	}
	var h *Heuristic
	if errors.As(err, &h) {
		return map[State]string{
			stateAborted: "heuristic abort", stateCommitted: "heuristic commit", stateHazard: "heuristic hazard",
		}[h.outcome]
	}
	if err != nil {
		t.Fatal(err)
	}
	return "done"
}

func (r *sdkRules) prepare(t *testing.T, step ruleStep, m message) string {
	v, known, err := r.record.prepare(r.fence, m)
	step.checkAsked(t, !known)
	if !known {
		v = Vote{kind: voteNo, reason: step.resource.Reason, retry: step.resource.Retry}
		if step.resource.Kind == txn.VoteCommit {
			v = Yes().With(step.resource.Result)
		}
		r.record, err = v.record("Prepare", m, nil)
	}
	if err != nil {
		t.Fatal(err)
	}
	return describeVote(v.kind == voteYes, v.retry, v.result, v.reason)
}
