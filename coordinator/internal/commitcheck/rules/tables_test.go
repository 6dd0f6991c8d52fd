package rules

import (
	"testing"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

func TestTwoSignsOfARestoreReplaceTheTables(t *testing.T) {
	at := func(storage, loaded uint64) Inspection {
		return Inspection{Tables: participants.Tables{Storage: storage, Loaded: loaded}}
	}
	missing := func(in Inspection) Inspection { in.Missing = true; return in }
	complete := func(in Inspection) Inspection { in.Complete = in.Storage; return in }
	elsewhere := func(in Inspection) Inspection { in.Server = "replica"; return in }
	// The first inspection is at index 10, and these follow at 20, 30 and so on. hazardsAfter is 0 if there is no restore.
	for name, c := range map[string]struct {
		inspections  []Inspection
		hazardsAfter uint64
	}{
		"nothing changes":               {[]Inspection{at(1, 1)}, 0},
		"a restart":                     {[]Inspection{at(1, 0)}, 0},
		"two rebuilds":                  {[]Inspection{complete(at(2, 0)), complete(at(3, 0))}, 0},
		"a copy of the other table":     {[]Inspection{at(1, 2)}, 0},
		"a crash that loses a commit":   {[]Inspection{missing(at(1, 0))}, 0},
		"a failover that loses one":     {[]Inspection{missing(elsewhere(at(2, 2))), missing(elsewhere(at(2, 2)))}, 0},
		"both tables at once":           {[]Inspection{at(1, 1), at(2, 2)}, 20},
		"new marker rows lack a commit": {[]Inspection{at(2, 1), missing(at(2, 1))}, 10},
		"the other table comes first":   {[]Inspection{at(1, 2), at(2, 2)}, 20},
		"the other table comes last":    {[]Inspection{complete(at(2, 1)), at(2, 1), at(2, 2)}, 10},
		"only the rows are reloaded":    {[]Inspection{missing(at(1, 1)), at(1, 1), at(1, 2)}, 10},
		"long after a rebuild":          {[]Inspection{complete(at(2, 0)), at(2, 0), at(2, 2), at(3, 2)}, 30},
	} {
		var w Watch
		var l txn.Lineage
		for i, in := range append([]Inspection{at(1, 1)}, c.inspections...) {
			in.Index, l.Unchecked = uint64(10*i+10), 0
			w.Record(in, false, Cluster{Index: in.Index}, &l)
		}
		IncludeSuspected(Cluster{}, &l)
		if got := l.Tables; got.Replaced != (c.hazardsAfter != 0) || got.Replaced && (got.Seen != c.hazardsAfter || !got.Watched) {
			t.Errorf("%s: the tables are %+v, want hazards after %d", name, got, c.hazardsAfter)
		}
	}
}

func TestRestoreThatContinuesAfterAResumeIsFoundAgain(t *testing.T) {
	var w Watch
	var l txn.Lineage
	record := func(index, storage, loaded uint64, missing bool) {
		w.Record(Inspection{Tables: participants.Tables{Storage: storage, Loaded: loaded}, Index: index, Missing: missing}, false, Cluster{Index: index}, &l)
	}
	record(10, 1, 1, false)
	record(20, 2, 1, true)
	EndRestore(Cluster{Index: 30}, &l)
	record(40, 2, 2, false)
	if IncludeSuspected(Cluster{}, &l); !l.Tables.Replaced || l.Tables.Seen != 30 {
		t.Errorf("the tables are %+v, want hazards after the resume", l.Tables)
	}
}

func TestPauseChecksOnlyCommitsThatARestoreCouldStillMakeHazards(t *testing.T) {
	commit := &txn.Transaction{}
	commit.Decided.Index = 20
	for name, c := range map[string]struct {
		tables txn.Tables
		want   bool
	}{
		"the commit is unseen":       {txn.Tables{Server: 1, Seen: 19}, true},
		"the commit is seen":         {txn.Tables{Server: 1, Seen: 20}, false},
		"the tables are not tracked": {txn.Tables{}, false},
		"a restore has begun":        {txn.Tables{Server: 1, Seen: 19, Replaced: true}, false},
	} {
		db := Database{Lineage: txn.Lineage{Tables: c.tables}}
		if got := db.HasUnseen([]*txn.Transaction{commit}); got != c.want {
			t.Errorf("%s: HasUnseen is %t, want %t", name, got, c.want)
		}
	}
}
