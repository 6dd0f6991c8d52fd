package drive_test

import (
	"fmt"
	"maps"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"

	"github.com/decree-tx/decree/coordinator/internal/drive"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/fsm/txn/txntest"
)

// TestTranscripts runs the golden transcripts in fsm/txn/testdata against a leader's ballots and the state
// machine. Each shows the state changes and the resulting work, and should change only when the protocol does.
//
// The directives, with their arguments in any order:
//
//	lead epoch=N                  another leader opens its epoch; all ballots are lost
//	clock D                       the leader's clock is set to D after the beginning
//	horizon D                     an entry moves the retention horizon
//	save                          take a backup
//	restore epoch=N until=D       restore the backup
//	arbitrate ID commit|abort     an operator's decision
//	resolve ID branch=N as=abort  an operator states how a branch ended
//	submit ID branches=(A, B)     send prepares before staging, and open a ballot
//	stage ID branches=(A, B)      the staging entry; also of a submitted ID ... key=K owner=O
//	begin ID                      the staging entry of an interactive transaction
//	enlist ID participant=A       ... external, payload=TEXT
//	seal ID votes=(2:commit)      the Prepare command ... leader-dies before its verdict
//	vote ID branch=N yes|no|read-only reason=(WHY) ... retry, result=TEXT
//	timeout ID                    the deadline passes
//	withdraw ID                   the client asks for an abort
//	decide ID commit|abort        a decision that bypasses the ballot ... read-only=(1), branches=(A, B)
//	presume ID                    someone asks for an outcome
//	ack ID branch=(1, 2)          ... receipt=heuristic-abort
//	forget ID                     retention ends
//	show ID                       print the state
//	pending ID                    print the pending work
//
// Every directive takes epoch=N, to send as a leader that has been replaced.
// ID stands for an id made when it is first named, or at made=D.
func TestTranscripts(t *testing.T) {
	datadriven.Walk(t, "../../../fsm/txn/testdata", func(t *testing.T, path string) {
		if strings.Contains(path, "/rapid/") {
			return // A failed property test leaves files here that are not transcripts.
		}
		s := newTranscript()
		datadriven.RunTest(t, path, func(t *testing.T, d *datadriven.TestData) string {
			s.out.Reset()
			s.play(t, d)
			return s.out.String()
		})
	})
}

// transcript is the state of one transcript file.
type transcript struct {
	out     strings.Builder
	cluster txn.Cluster
	index   uint64
	clock   txn.Time
	epoch   uint64 // of the proposing leader
	ids     map[string]txn.TxID
	states  map[string]*txn.Transaction
	ballots map[string]*drive.Ballot
	results map[string][]txn.BranchResult // of the ballots

	saved struct {
		cluster txn.Cluster
		states  map[string]*txn.Transaction
	}
}

func newTranscript() *transcript {
	return &transcript{
		cluster: txn.Cluster{Epoch: 1, Now: txntest.Beginning},
		clock:   txntest.Beginning,
		epoch:   1,
		ids:     map[string]txn.TxID{},
		states:  map[string]*txn.Transaction{},
		ballots: map[string]*drive.Ballot{},
		results: map[string][]txn.BranchResult{},
	}
}

func (s *transcript) printf(format string, args ...any) { fmt.Fprintf(&s.out, format+"\n", args...) }

func (s *transcript) play(t *testing.T, d *datadriven.TestData) {
	t.Helper()
	defer func(epoch uint64) {
		if d.Cmd != "lead" {
			s.epoch = epoch
		}
	}(s.epoch)
	if v, ok := value(d, "epoch"); ok {
		s.epoch = uint64(atoi(t, v))
	}
	switch d.Cmd {
	case "lead":
		s.lead()
	case "clock":
		s.clock = txntest.Beginning.Add(duration(t, d.CmdArgs[0].Key))
		s.printf("%s after the beginning", s.clock.Sub(txntest.Beginning))
	case "horizon":
		s.moveHorizon(txntest.Beginning.Add(duration(t, d.CmdArgs[0].Key)))
	case "save":
		s.saved.cluster, s.saved.states = s.cluster, maps.Clone(s.states)
	case "restore":
		v, _ := value(d, "until")
		s.restore(txn.Restored{Epoch: s.epoch, Until: txntest.Beginning.Add(duration(t, v))})
	default:
		s.transact(t, d)
	}
}

func (s *transcript) restore(r txn.Restored) {
	c, err := s.saved.cluster.Reopen(r)
	if err != nil {
		s.printf("refused: %s", err)
		return
	}
	s.cluster, s.states = c, maps.Clone(s.saved.states)
	clear(s.ballots)
	clear(s.results)
	s.printf("epoch %d -> %d", s.saved.cluster.Epoch, c.Epoch)
	for _, name := range sortedKeys(s.states) {
		held := ""
		if c.Held(s.states[name]) {
			held = ", held for an operator"
		}
		s.printf("%s %s%s", name, s.states[name].State, held)
	}
}

func (s *transcript) lead() {
	before := s.cluster.Epoch
	c, err := s.cluster.Lead(s.header())
	if err != nil {
		s.printf("refused: %s", err)
		return
	}
	s.index++
	s.cluster = c
	clear(s.ballots)
	clear(s.results)
	s.printf("epoch %d -> %d", before, c.Epoch)
	for _, name := range sortedKeys(s.states) {
		if !s.states[name].State.Finished() {
			s.pending(name)
		}
	}
}

func (s *transcript) moveHorizon(h txn.Time) {
	header := s.header()
	header.Horizon = h
	c, err := s.cluster.Admit(header)
	if err != nil {
		s.printf("refused: %s", err)
		return
	}
	s.index++
	s.cluster = c
	s.printf("horizon %s", c.Horizon.Sub(txntest.Beginning))
}

func (s *transcript) header() txn.Header { return txn.Header{Epoch: s.epoch, Time: s.clock} }

// transact runs a directive about one transaction.
func (s *transcript) transact(t *testing.T, d *datadriven.TestData) {
	t.Helper()
	name := d.CmdArgs[0].Key
	id := s.id(t, name, d)
	switch d.Cmd {
	case "submit":
		b := drive.NewBallot(branches(d))
		s.ballots[name] = &b
		for i, b := range branches(d) {
			s.printf("effect: prepare branch=%d %s", i+1, b.Participant)
		}
	case "stage":
		key, _ := value(d, "key")
		if s.apply(t, name, txn.Stage{ID: id, Branches: branches(d), Timeout: 5 * time.Second, Owner: owner(d), Key: key}) {
			s.staged(t, name)
		}
	case "begin":
		s.apply(t, name, txn.Stage{ID: id, Interactive: true, Branches: branches(d), Timeout: time.Minute})
	case "enlist":
		participant, _ := value(d, "participant")
		payload, _ := value(d, "payload")
		b := txn.NewBranch(participant, []byte(payload))
		b.External = d.HasArg("external")
		s.apply(t, name, txn.Enlist{ID: id, Branch: b})
	case "seal":
		if s.apply(t, name, txn.Prepare{ID: id, Votes: votes(t, d)}) && !d.HasArg("leader-dies") {
			s.staged(t, name)
		}
	case "vote":
		s.vote(t, name, d)
	case "timeout":
		s.requestAbort(t, name, txn.Reason{Code: txn.ReasonTimeout})
	case "withdraw":
		why, _ := value(d, "reason")
		s.requestAbort(t, name, txn.Reason{Code: txn.ReasonClient, Detail: why})
	case "decide":
		s.apply(t, name, decision(t, id, d))
	case "arbitrate":
		c := txn.Arbitrate{ID: id, Decision: txn.Commit, Detail: "by ann"}
		if d.HasArg("abort") {
			c.Decision = txn.Abort
		}
		s.apply(t, name, c)
	case "resolve":
		number, _ := value(d, "branch")
		c := txn.Resolve{ID: id, Branch: atoi(t, number), As: txn.Commit}
		if as, _ := value(d, "as"); as == "abort" {
			c.As = txn.Abort
		}
		s.apply(t, name, c)
	case "presume":
		s.apply(t, name, txn.Presume{ID: id})
	case "ack":
		s.apply(t, name, txn.Acknowledge{ID: id, Receipts: receipts(t, d)})
	case "forget":
		delete(s.states, name)
		s.printf("%s is no longer known", name)
	case "show":
		s.show(name)
	case "pending":
		s.pending(name)
	default:
		d.Fatalf(t, "no such directive")
	}
}

// apply applies one command, checks the invariants of the step, and reports whether it was accepted.
func (s *transcript) apply(t *testing.T, name string, c txn.Command) bool {
	t.Helper()
	cluster, err := s.cluster.Admit(s.header())
	if err != nil {
		s.printf("refused: %s", err)
		return false
	}
	s.index++
	s.cluster = cluster
	if c.Transaction() != s.ids[name] {
		t.Fatalf("%T is about %s", c, c.Transaction())
	}
	prev := s.states[name]
	next, due, err := txn.Step(txn.At{Cluster: cluster, Index: s.index}, prev, c)
	txntest.CheckStep(t, prev, next, due, err)
	if _, staged := c.(txn.Stage); staged && err == nil && next != prev {
		err = txn.CheckRun(s.lastRun(next), next)
	}
	if err != nil {
		s.printf("refused: %s", err)
		return false
	}
	s.states[name] = next
	s.printf("%s %s", name, change(prev, next))
	for _, w := range due {
		s.work("effect: ", next, w)
	}
	return true
}

// lastRun returns the latest known run of next's key.
func (s *transcript) lastRun(next *txn.Transaction) (last *txn.Transaction) {
	for _, tx := range s.states {
		if tx.Key() == next.Key() && tx.Owner == next.Owner && (last == nil || last.ID.Time() < tx.ID.Time()) {
			last = tx
		}
	}
	return last
}

// change describes a step's effect in one line.
func change(prev, next *txn.Transaction) string {
	var line string
	switch {
	case prev == nil:
		prev = &txn.Transaction{}
		line = fmt.Sprintf("unknown -> %s", next.State)
	case prev.State != next.State:
		line = fmt.Sprintf("%s -> %s", prev.State, next.State)
	default:
		line = fmt.Sprintf("stays %s", next.State)
	}
	if next.Reason != prev.Reason {
		line += ": " + next.Reason.String()
		if next.Key() != "" && next.Reason.MayRetry() {
			line += ", may be tried again"
		}
	}
	for i, b := range next.Branches {
		switch {
		case i >= len(prev.Branches):
			if next.State == txn.Active {
				line += fmt.Sprintf(", branch=%d %s", i+1, b.Participant)
			}
		case b.Receipt != prev.Branches[i].Receipt:
			line += fmt.Sprintf(", branch=%d %s", i+1, b.Receipt)
		case b.Resolved != prev.Branches[i].Resolved:
			line += fmt.Sprintf(", branch=%d resolved as %s", i+1, b.Resolved)
		}
	}
	return line
}

// staged marks the leader's ballot as staged, and proposes its verdict if it has one.
func (s *transcript) staged(t *testing.T, name string) {
	t.Helper()
	state := s.states[name]
	if state == nil || state.State != txn.Preparing {
		return
	}
	if s.ballots[name] == nil {
		b := drive.NewBallot(state.Branches)
		s.ballots[name] = &b
	}
	s.ballots[name].Stage()
	s.proposeVerdict(t, name)
}

// proposeVerdict proposes the ballot's verdict, if there is one.
func (s *transcript) proposeVerdict(t *testing.T, name string) {
	t.Helper()
	verdict, ok := s.ballots[name].Verdict()
	if !ok {
		s.printf("no verdict yet")
		return
	}
	if s.states[name] == nil {
		s.printf("a %s follows the staging into the log", verdict.Decision)
		return
	}
	verdict.ID = s.ids[name]
	if verdict.Decision == txn.Commit {
		verdict.Results = s.results[name]
	}
	s.apply(t, name, verdict)
}

// ballot returns the transaction's ballot, creating one after a change of leader.
func (s *transcript) ballot(name string) *drive.Ballot {
	if s.ballots[name] == nil {
		b := drive.NewBallot(s.states[name].Branches)
		b.Stage()
		s.ballots[name] = &b
	}
	return s.ballots[name]
}

func (s *transcript) vote(t *testing.T, name string, d *datadriven.TestData) {
	t.Helper()
	v, _ := value(d, "branch")
	branch := atoi(t, v)
	vote := txn.VoteCommit
	switch {
	case d.HasArg("no"):
		vote = txn.VoteAbort
	case d.HasArg("read-only"):
		vote = txn.VoteReadOnly
	}
	why, _ := value(d, "reason")
	result, _ := value(d, "result")
	if result != "" {
		s.results[name] = append(s.results[name], txn.BranchResult{Branch: branch, Result: []byte(result)})
	}
	s.ballot(name).Cast(branch, vote, txn.Reason{Code: txn.ReasonVote, Branch: branch, Detail: why, Retry: d.HasArg("retry")})
	s.proposeVerdict(t, name)
}

func (s *transcript) requestAbort(t *testing.T, name string, why txn.Reason) {
	t.Helper()
	s.ballot(name).RequestAbort(why)
	s.proposeVerdict(t, name)
}

func (s *transcript) pending(name string) {
	t := s.states[name]
	due := txn.Pending(t)
	if len(due) == 0 {
		s.printf("%s %s: owed nothing", name, t.State)
	}
	for _, w := range due {
		s.work(fmt.Sprintf("%s %s: owed ", name, t.State), t, w)
	}
}

func (s *transcript) work(prefix string, t *txn.Transaction, w txn.Work) {
	if w.Branch == 0 {
		s.printf("%s%s", prefix, w)
		return
	}
	s.printf("%s%s %s", prefix, w, t.Branches[w.Branch-1].Participant)
}

func (s *transcript) show(name string) {
	t := s.states[name]
	if t == nil {
		s.printf("%s is unknown", name)
		return
	}
	kind := "one-shot"
	if t.Interactive {
		kind = "interactive"
	}
	if t.Tombstone() {
		kind = "tombstone"
	}
	s.printf("%s %s, %s, decision %s, damage %s", name, t.State, kind, t.Decision(), t.Damage())
	for i, b := range t.Branches {
		external := ""
		if b.External {
			external = " external"
		}
		resolved := ""
		if b.Resolved != txn.Undecided {
			resolved = ", resolved as " + b.Resolved.String()
		}
		result := ""
		if r := t.Result(i + 1); r != nil {
			result = fmt.Sprintf(", result %q", r)
		}
		s.printf("  branch %d %s%s: payload %q, vote %s, receipt %s%s%s", i+1, b.Participant, external, b.Payload, b.Vote, b.Receipt, resolved, result)
	}
	if t.Key() != "" {
		s.printf("  key %q of %q", t.Key(), t.Owner)
	}
	if t.Reason != (txn.Reason{}) {
		s.printf("  reason: %s", t.Reason)
	}
	for _, at := range []struct {
		what string
		txn.Stamp
	}{{"staged", t.Staged}, {"decided", t.Decided}, {"finished", t.Finished}} {
		if at.Stamp != (txn.Stamp{}) {
			s.printf("  %s by entry %d of epoch %d at %s", at.what, at.Index, at.Epoch, at.At.Sub(txntest.Beginning))
		}
	}
	if !t.State.Decided() {
		s.printf("  deadline %s", t.Deadline().Sub(txntest.Beginning))
	}
}
