package fsm

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// A revision changes exactly when the registration does, so that nodes reopen a participant only
// then. Revisions are never reused, even after a deletion.
func TestRevisionsChangeWithContent(t *testing.T) {
	j := newJournal(t)
	taxi := func(driver, config string) uint64 {
		t.Helper()
		r := j.must(PutParticipant{Participant: Participant{Name: "taxi", Driver: driver, Config: []byte(config), Revision: 77}})
		if got, ok := j.m.Participant("taxi"); !ok || got.Revision != r.Participant.Revision || got.Driver != driver {
			t.Fatalf("answered %+v, reads as %+v", r.Participant, got)
		}
		return r.Participant.Revision
	}
	first := taxi("sim", "{}")
	if again := taxi("sim", "{}"); again != first {
		t.Errorf("the same registration went from revision %d to %d", first, again)
	}
	seen := []uint64{first, taxi("grpc", "{}"), taxi("grpc", `{"a":1}`)}
	j.must(DeleteParticipant{Name: "taxi"})
	if _, ok := j.m.Participant("taxi"); ok {
		t.Error("it is still there")
	}
	seen = append(seen, taxi("sim", "{}"))
	if !slices.IsSorted(seen) || len(slices.Compact(seen)) != 4 {
		t.Errorf("revisions %v", seen)
	}
}

func TestParticipantsAreListedByName(t *testing.T) {
	j := newJournal(t)
	j.must(put("airline"), put("zoo"), put("cinema"), DeleteParticipant{Name: "hotel"})
	var names []string
	for _, p := range j.m.Participants() {
		names = append(names, p.Name)
	}
	if got := strings.Join(names, " "); got != "airline bank cinema shop zoo" {
		t.Errorf("%s", got)
	}
}

// A branch for an unregistered participant is rejected. An abort is exempt, because prepares have
// already been sent and its branches must receive the decision (R4).
func TestUnknownParticipantsAreRefused(t *testing.T) {
	j := newJournal(t)
	id, open, adopted := idAt(j.now, 1), idAt(j.now, 2), idAt(j.now, 3)
	stage := txn.Stage{ID: id, Timeout: time.Second,
		Branches: []txn.Branch{txn.NewBranch("bank", nil), txn.NewBranch("nobody", nil), txn.NewBranch("noone", nil)}}
	j.must(txn.Stage{ID: open, Interactive: true, Timeout: time.Second})
	for _, c := range []Command{stage, txn.Enlist{ID: open, Branch: txn.NewBranch("nobody", nil)}} {
		r := j.apply(c)[0]
		if !errors.Is(r.Err, ErrUnknownParticipant) || !strings.Contains(r.Err.Error(), "nobody") {
			t.Errorf("%T: %v", c, r.Err)
		}
	}
	if r := j.apply(stage)[0]; !strings.Contains(r.Err.Error(), "nobody, noone") {
		t.Errorf("%v does not name both", r.Err)
	}
	if _, ok := j.m.Transaction(id); ok {
		t.Error("a refused staging left a transaction")
	}
	if got, _ := j.m.Transaction(open); len(got.Branches) != 0 {
		t.Error("a refused branch was enlisted")
	}
	abort := txn.Decide{ID: adopted, Decision: txn.Abort, Reason: txn.Reason{Code: txn.ReasonRefused}, Branches: []txn.Branch{txn.NewBranch("nobody", nil)}}
	if got := j.must(abort).Transaction; got.State != txn.Aborting || j.m.OpenAt("nobody") != 1 {
		t.Errorf("%+v, %d open", got, j.m.OpenAt("nobody"))
	}
}

// A participant cannot be deleted while a transaction still has a decision to deliver to it (R10).
// A retry of a finished transaction gets its result even after the deletion (R11).
func TestParticipantInUseCannotBeDeleted(t *testing.T) {
	j := newJournal(t)
	id := idAt(j.now, 1)
	stage := txn.Stage{ID: id, Branches: []txn.Branch{txn.NewBranch("bank", nil)}, Timeout: time.Second}
	steps := []Command{
		stage,
		txn.Decide{ID: id, Decision: txn.Abort, Reason: txn.Reason{Code: txn.ReasonTimeout}},
	}
	for _, c := range steps {
		j.must(c)
		r := j.apply(DeleteParticipant{Name: "bank"})[0]
		if !errors.Is(r.Err, ErrParticipantInUse) || !strings.Contains(r.Err.Error(), "bank has 1") {
			t.Errorf("after %T: %v", c, r.Err)
		}
	}
	j.must(txn.Acknowledge{ID: id, Receipts: []txn.BranchReceipt{{Branch: 1, Receipt: txn.Done}}}, DeleteParticipant{Name: "bank"})
	if r := j.apply(DeleteParticipant{Name: "bank"})[0]; !errors.Is(r.Err, ErrUnknownParticipant) {
		t.Errorf("deleted twice: %v", r.Err)
	}
	if r := j.must(stage); r.Transaction.State != txn.Aborted {
		t.Errorf("retried: %+v", r.Transaction)
	}
}

// While a transaction has a branch on a participant, settings such as a password reference or a
// limit can change, but the resource cannot. A commit on another resource would find nothing and
// report damage (R9, R10). Snapshots keep the resource's identity.
func TestParticipantInUseCannotChangeItsResource(t *testing.T) {
	j := newJournal(t)
	at := func(driver, config, identity string) PutParticipant {
		return PutParticipant{Participant: Participant{Name: "db", Driver: driver, Config: []byte(config), Identity: identity}}
	}
	j.must(at("postgres", `{"a":1}`, "postgresql:1/orders"))
	id := idAt(j.now, 1)
	j.must(
		txn.Stage{ID: id, Branches: []txn.Branch{txn.NewBranch("db", nil)}, Timeout: time.Second},
		txn.Decide{ID: id, Decision: txn.Commit},
	)
	for _, elsewhere := range []PutParticipant{
		at("postgres", `{"a":1}`, "postgresql:2/orders"), at("postgres", `{"a":2}`, "postgresql:1/other"), at("kv", `{}`, ""),
	} {
		if r := j.apply(elsewhere)[0]; !errors.Is(r.Err, ErrParticipantInUse) || !strings.Contains(r.Err.Error(), "a different resource") {
			t.Errorf("%+v: %v", elsewhere, r.Err)
		}
	}
	moved := j.must(at("postgres", `{"a":3}`, "postgresql:1/orders")).Participant
	if got, _ := j.m.Participant("db"); got.Identity != "postgresql:1/orders" || string(got.Config) != `{"a":3}` || got.Revision != moved.Revision {
		t.Errorf("%+v", got)
	}
	if again := j.must(at("postgres", `{"a":3}`, "postgresql:1/orders")).Participant; again.Revision != moved.Revision {
		t.Errorf("the same again is revision %d, was %d", again.Revision, moved.Revision)
	}
	// An operator can override the check. The decision is then still to be delivered.
	j.must(RaiseLevel{Level: levelReplace})
	replaced := at("postgres", `{"a":3}`, "postgresql:3/orders")
	replaced.Replaces = true
	j.must(replaced)
	if got, _ := j.m.Participant("db"); got.Identity != "postgresql:3/orders" || j.m.OpenAt("db") != 1 {
		t.Errorf("%+v, %d open", got, j.m.OpenAt("db"))
	}
	j.must(txn.Acknowledge{ID: id, Receipts: []txn.BranchReceipt{{Branch: 1, Receipt: txn.Done}}}, at("postgres", `{"a":1}`, "postgresql:2/orders"))
}

// A full registry rejects new participants (R14), but still allows changes to existing ones.
func TestTheRegistryIsBounded(t *testing.T) {
	tier.From(t, tier.CI)
	j := newJournal(t)
	var commands []Command
	for i := range MaxParticipants - 3 {
		commands = append(commands, put(fmt.Sprint("p", i)))
	}
	j.must(commands...)
	if r := j.apply(put("one more"))[0]; !errors.Is(r.Err, ErrTooManyParticipants) || r.Participant != nil {
		t.Errorf("%+v", r)
	}
	j.must(PutParticipant{Participant: Participant{Name: "bank", Driver: "kv"}})
}

// However payloads are added, their total is limited to less than one snapshot record (R14).
func TestLargestTransactionFitsInASnapshot(t *testing.T) {
	tier.From(t, tier.CI)
	j := newJournal(t)
	half := make([]byte, MaxTransactionBytes/2)
	id := idAt(j.now, 1)
	j.must(txn.Stage{ID: id, Interactive: true, Timeout: time.Second})
	j.must(txn.Enlist{ID: id, Branch: txn.NewBranch("bank", half)})
	j.must(txn.Enlist{ID: id, Branch: txn.NewBranch("hotel", half)})
	if r := j.apply(txn.Enlist{ID: id, Branch: txn.NewBranch("shop", []byte{1})})[0]; !errors.Is(r.Err, ErrTransactionTooLarge) {
		t.Errorf("enlisted: %v", r.Err)
	}
	branches := []txn.Branch{txn.NewBranch("bank", half), txn.NewBranch("shop", half), txn.NewBranch("hotel", []byte{1})}
	if r := j.apply(txn.Stage{ID: idAt(j.now, 2), Branches: branches, Timeout: time.Second})[0]; !errors.Is(r.Err, ErrTransactionTooLarge) {
		t.Errorf("staged: %v", r.Err)
	}
	if err := restore(newMachine(t), persist(t, j.m)); err != nil {
		t.Error(err)
	}
}
