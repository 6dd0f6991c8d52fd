package fsm

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
)

func (j *journal) pausedNames() (names []string) {
	for _, p := range j.m.Participants() {
		if p.IsPaused() {
			names = append(names, p.Name)
		}
	}
	return names
}

func TestPauseCoversADatabaseAndSurvivesSnapshotsAndRegistrations(t *testing.T) {
	j := newJournal(t)
	at := func(name, instance string) SetLineage {
		return SetLineage{Participant: name, Identity: "at " + name, New: Lineage{Record: `{"instance":"` + instance + `"}`}}
	}
	j.must(RaiseLevel{Level: levelMaintenance - 1}, put("a"), put("alias"), put("other"), put("service"), put("service2"), at("a", "1"), at("alias", "1"), at("other", "2"))
	if err := j.apply(SetPause{Participant: "a", Paused: true})[0].Err; !errors.Is(err, ErrLevel) {
		t.Errorf("below its level, a pause returned %v", err)
	}
	j.must(RaiseLevel{Level: levelMaintenance})
	if err := j.apply(SetPause{Participant: "z", Paused: true})[0].Err; !errors.Is(err, ErrUnknownParticipant) {
		t.Errorf("pausing an unknown participant returned %v", err)
	}
	replaced := put("alias")
	replaced.Participant.Identity = "restored"
	for _, step := range []struct {
		command Command
		paused  []string
	}{
		{SetPause{Participant: "a", Paused: true}, []string{"a", "alias"}},
		{SetPause{Participant: "service", Paused: true}, []string{"a", "alias", "service"}},
		{SetPause{Participant: "other"}, []string{"a", "alias", "service"}},
		{replaced, []string{"a", "alias", "service"}},
		{SetPause{Participant: "alias"}, []string{"service"}},
	} {
		j.must(step.command)
		j.restart()
		if got := j.pausedNames(); !slices.Equal(got, step.paused) {
			t.Errorf("after %+v, %v are paused, want %v", step.command, got, step.paused)
		}
	}
}

func TestPauseRejectsOnlyNewBranchesAtItsParticipant(t *testing.T) {
	j := newJournal(t)
	early, late := idAt(j.now, 1), idAt(j.now, 2)
	a, b := txn.NewBranch("a", nil), txn.NewBranch("b", nil)
	open := func(id txn.TxID) Command { return txn.Stage{ID: id, Interactive: true, Timeout: time.Minute} }
	j.must(RaiseLevel{Level: Newest}, put("a"), put("b"), open(early), open(late), txn.Enlist{ID: early, Branch: a}, SetPause{Participant: "a", Paused: true})
	for _, c := range []Command{txn.Enlist{ID: late, Branch: a}, txn.Prepare{ID: late, Branches: []txn.Branch{a}}} {
		if err := j.apply(c)[0].Err; err != txn.PausedError("a") {
			t.Errorf("%T returned %v", c, err)
		}
	}
	j.must(txn.Enlist{ID: early, Branch: a}, txn.Prepare{ID: early, Branches: []txn.Branch{b}}, txn.Enlist{ID: late, Branch: b})
}

func TestPossibleLossNeedsItsLevel(t *testing.T) {
	if got := neededLevel(txn.ReportLoss{Possible: true}); got != levelMaintenance {
		t.Errorf("it needs level %d", got)
	}
}

func TestNewNameOfAPausedDatabaseJoinsItsPause(t *testing.T) {
	j := newJournal(t)
	alias := func(name string) PutParticipant {
		c := put(name)
		c.Participant.Identity = "at a"
		return c
	}
	tables := txn.Tables{Server: 1, Storage: 2, Loaded: 3, Seen: 4, Suspected: 5, Replaced: true, Watched: true}
	inspected := SetLineage{Participant: "a", Identity: "at a", Old: Lineage{Scope: 1}, New: Lineage{Scope: 1, Tables: tables, Refreshed: 6}}
	j.must(RaiseLevel{Level: levelEvidence - 1}, put("a"), SetLineage{Participant: "a", Identity: "at a", New: inspected.Old})
	j.must(SetPause{Participant: "a", Paused: true}, alias("earlier")) // Every release must apply this in the same way.
	if err := j.apply(inspected)[0].Err; !errors.Is(err, ErrLevel) {
		t.Errorf("below its level, a description of the tables returned %v", err)
	}
	j.must(RaiseLevel{Level: levelEvidence}, inspected, alias("later"), put("other"))
	j.restart()
	if p, _ := j.m.Participant("a"); p.Lineage != inspected.New || !slices.Equal(j.pausedNames(), []string{"a", "later"}) {
		t.Errorf("the lineage is %+v, and %v are paused", p.Lineage, j.pausedNames())
	}
	if j.must(SetPause{Participant: "later"}); len(j.pausedNames()) > 0 {
		t.Errorf("%v are still paused", j.pausedNames())
	}
}
