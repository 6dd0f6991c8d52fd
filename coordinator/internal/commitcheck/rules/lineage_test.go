package rules

import (
	"errors"
	"slices"
	"testing"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

func database(name, identity string, l txn.Lineage) Database {
	return Database{participants.Registration{Name: name, Identity: identity, Revision: 2}, l}
}

var currentDriver, earlierDriver, foreignDriver = Driver{"shop", 2}, Driver{"shop", 1}, Driver{"other", 1}

func TestSaveReplacesOnlyTheRecordThatTheDriverHasSeen(t *testing.T) {
	type L = txn.Lineage
	others := []Database{database("same table", "", L{Scope: 3, Horizon: 40}), database("another", "", L{Scope: 5, Horizon: 1})}
	for name, tt := range map[string]struct {
		from, want L
		save       Save
		err        error
	}{
		"first server":         {save: Save{By: currentDriver, New: "a", Scope: 7}, want: L{Record: "a", Since: 9, Scope: 7, Horizon: 50}},
		"second name":          {save: Save{By: currentDriver, New: "a", Scope: 3}, want: L{Record: "a", Since: 9, Scope: 3, Horizon: 40}},
		"new identity":         {from: L{Scope: 5}, save: Save{By: currentDriver, New: "a", Scope: 7}, want: L{Record: "a", Scope: 5}},
		"failover":             {from: L{Record: "a"}, save: Save{By: currentDriver, Old: "a", New: "b", Failover: true}, want: L{Record: "b", Unchecked: 9}},
		"stale record":         {from: L{Record: "b"}, save: Save{By: currentDriver, Old: "a", New: "c"}, want: L{Record: "b"}, err: txn.ErrLineageChanged},
		"stale identity":       {from: L{Record: "a"}, save: Save{By: foreignDriver, Old: "a", New: "b"}, want: L{Record: "a"}, err: txn.ErrLineageChanged},
		"already saved":        {from: L{Record: "b"}, save: Save{By: currentDriver, Old: "a", New: "b", Failover: true}, want: L{Record: "b"}},
		"accept is used up":    {from: L{Record: "a", Accept: true}, save: Save{By: currentDriver, Old: "a", New: "b"}, want: L{Record: "b"}},
		"accept is for others": {from: L{Record: "a", Accept: true}, save: Save{By: earlierDriver, Old: "a", New: "b"}, want: L{Record: "b", Accept: true}},
	} {
		c, got := Cluster{Cluster: txn.Cluster{Horizon: 50}, Index: 9}, tt.from
		if err := tt.save.Apply(c, database("db", "shop", tt.from), others, &got); got != tt.want || !errors.Is(err, tt.err) {
			t.Errorf("%s: got %+v, %v", name, got, err)
		}
	}
}

func TestOnlyTheCurrentDriverMayAcceptAServer(t *testing.T) {
	db := database("db", "shop", txn.Lineage{Record: "a", Accept: true})
	for driver, want := range map[Driver]txn.Lineage{currentDriver: db.Lineage, earlierDriver: {Record: "a"}, foreignDriver: {}} {
		if record, accept := driver.Load(db); record != want.Record || accept != want.Accept {
			t.Errorf("%+v loads %q, %t", driver, record, accept)
		}
	}
}

func TestNamesShareADatabaseByInstanceAndARefusalByIdentity(t *testing.T) {
	one, clone := txn.Lineage{Record: `{"instance":"1"}`}, txn.Lineage{Record: `{"instance":"2"}`}
	all := []Database{database("a", "shop", one), database("b", "", one), database("clone", "shop", clone),
		database("new", "shop", txn.Lineage{}), database("service", "", txn.Lineage{})}
	for i, want := range [][]string{{"b"}, {"a"}, nil, nil, nil} {
		db := all[i]
		if got := db.OtherNames(all); !slices.Equal(got, want) {
			t.Errorf("%s has the other names %v", db.Name, got)
		}
		if got := db.MayRefuseServer(all); got != (db.Name != "service") {
			t.Errorf("%s may refuse a server: %t", db.Name, got)
		}
	}
}

// Scopes are stored in the log.
func TestScopeIsStable(t *testing.T) {
	if got := ScopeOf("a"); got != 0xaf63dc4c8601ec8d {
		t.Errorf("got %#x", got)
	}
}

func TestDatabaseHorizonIsBetweenForgottenAndTheClusters(t *testing.T) {
	for l, want := range map[txn.Lineage]txn.Time{{}: 50, {Scope: 1, Horizon: 5}: 10, {Scope: 1, Horizon: 30}: 30, {Scope: 1, Horizon: 70}: 50} {
		if got := database("db", "", l).Horizon(txn.Cluster{Forgotten: 10, Horizon: 50}); got != want {
			t.Errorf("%+v has the horizon %d, want %d", l, got, want)
		}
	}
}

func TestHorizonWaitsForEveryNameOfTheMarkerTable(t *testing.T) {
	const horizon = txn.Time(1) << 50
	for name, tt := range map[string]struct {
		change func(own, other *world)
		want   txn.Time
	}{
		"all confirmed":            {func(_, _ *world) {}, horizon},
		"a check is due":           {func(_, other *world) { other.edit(RequireCheck) }, 0},
		"due in another table":     {func(_, other *world) { other.reg.Lineage = txn.Lineage{Scope: 3, Unchecked: 1} }, horizon},
		"a check is requested":     {func(_, other *world) { other.Request() }, 0},
		"registered again":         {func(_, other *world) { other.reg.Revision++ }, 0},
		"confirmations fail":       {func(_, other *world) { other.Confirmed(other.clock, errDown) }, 0},
		"not watched yet":          {func(_, other *world) { other.reg.Name = "new" }, 0},
		"due just before the edit": {func(own, _ *world) { own.reg.Lineage.Unchecked = 1 }, 0},
	} {
		own, other := newWorld(t), newWorld(t)
		own.until("idle")
		other.until("idle")
		other.reg.Name = "other"
		tt.change(own, other)
		watches := map[string]*Watch{"db": &own.Watch, "other": &other.Watch}
		if edit := own.reg.AdvanceHorizon(horizon, []Database{own.reg, other.reg}, func(name string) *Watch { return watches[name] }); edit != nil {
			own.edit(edit)
		}
		if got := own.reg.Lineage.Horizon; got != tt.want || own.reg.HorizonLags(horizon+1) != (got == 0) {
			t.Errorf("%s: the horizon is %d, want %d", name, got, tt.want)
		}
	}
}
