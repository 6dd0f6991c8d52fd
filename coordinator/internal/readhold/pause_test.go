package readhold

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/decree-tx/decree/fsm/txn"
)

var (
	older, newer = txid(1), txid(2)

	atPaused       = txn.Branch{Participant: "paused"}
	atOther        = txn.Branch{Participant: "other"}
	externalPaused = txn.Branch{Participant: "paused", External: true}
	externalOther  = txn.Branch{Participant: "other", External: true}
	preparedEarly  = txn.Branch{Participant: "paused", Vote: txn.VoteCommit}
)

func newPause() *Pause {
	return NewPause([]string{"unused", "paused"}, []txn.TxID{older}, start)
}

func sealed(id txn.TxID, b ...txn.Branch) Transaction { return Transaction{ID: id, Branches: b} }

func unsealed(id txn.TxID, b ...txn.Branch) Transaction {
	return Transaction{ID: id, Branches: b, Unsealed: true}
}

func decided(id txn.TxID, b ...txn.Branch) Transaction {
	return Transaction{ID: id, Branches: b, Decided: true}
}

func activityOf(preparing bool, all ...Transaction) func(string) Activity {
	return func(name string) Activity {
		return Activity{Transactions: slices.Values(all), Preparing: preparing && name == "paused"}
	}
}

func TestPauseDelaysNewTransactionsBeforeOlderOnes(t *testing.T) {
	for name, tt := range map[string]struct {
		tx           Transaction
		at           string
		open, closed bool // whether it is delayed before and after the participants are idle
	}{
		"new":                        {sealed(newer, atPaused), "paused", true, true},
		"new, at its other database": {sealed(newer, atOther, atPaused), "other", true, true},
		"new, about to enlist":       {unsealed(newer), "paused", true, true},
		"new and unrelated":          {sealed(newer, atOther), "other", false, false},
		"older":                      {sealed(older, atPaused), "paused", false, true},
		"older, at another database": {sealed(older, atOther, atPaused), "other", false, false},
		"decided":                    {decided(newer, atPaused), "paused", false, false},
		"application's branch":       {sealed(newer, externalPaused, atOther), "other", false, false},
		"application elsewhere":      {sealed(newer, externalOther, atPaused), "paused", true, true},
	} {
		p := newPause()
		p.Poll(activityOf(true), start)
		open := p.Delays(tt.tx, tt.at)
		p.Poll(activityOf(false), start)
		if closed := p.Delays(tt.tx, tt.at); open != tt.open || closed != tt.closed {
			t.Errorf("%s: delayed = %t and then %t, want %t and %t", name, open, closed, tt.open, tt.closed)
		}
		if p.End(); p.Delays(tt.tx, tt.at) {
			t.Errorf("%s: delayed after the end", name)
		}
	}
}

func TestPauseWaitsOnlyForBranchesThatMayBePrepared(t *testing.T) {
	for name, tt := range map[string]struct {
		activity func(string) Activity
		obstacle string // empty if the participants are idle
	}{
		"nothing":              {activityOf(false), ""},
		"delayed":              {activityOf(false, sealed(newer, atPaused)), ""},
		"only enlisted":        {activityOf(false, unsealed(older, externalOther, atPaused)), ""},
		"preparing":            {activityOf(false, sealed(newer, atPaused), sealed(older, atPaused)), older.String()},
		"prepared early":       {activityOf(false, unsealed(older, preparedEarly)), older.String()},
		"application's branch": {activityOf(false, unsealed(newer, externalPaused)), newer.String()},
		"undelivered":          {activityOf(false, decided(newer, atPaused)), newer.String()},
		"abandoned prepare":    {activityOf(true), `a prepare was still in progress at "paused"`},
	} {
		p := newPause()
		if ask := p.Poll(tt.activity, start.Add(settleTime)); ask != (tt.obstacle == "") || !strings.Contains(p.Obstacle().Error(), tt.obstacle) {
			t.Errorf("%s: Poll = %t with the obstacle %q, want the obstacle %q", name, ask, p.Obstacle(), tt.obstacle)
		}
	}
}

func TestServerIsAskedOnlyAfterTheSettleTime(t *testing.T) {
	p, now := newPause(), start
	settle := func(after string) {
		t.Helper()
		if now = now.Add(settleTime); p.Poll(activityOf(false), now.Add(-1)) || !p.Poll(activityOf(false), now) {
			t.Errorf("the server is not asked exactly %s after %s", settleTime, after)
		}
	}
	settle("the start")
	p.Poll(activityOf(true), now)
	settle("the last prepare")
	prepared := errors.New("the server has a prepared branch")
	p.Busy(prepared, now)
	if settle("its last response"); !errors.Is(p.Obstacle(), prepared) {
		t.Errorf("the obstacle is %v", p.Obstacle())
	}
}

func TestEndedPauseDelaysNothing(t *testing.T) {
	p := newPause()
	if !p.Delays(Transaction{}, "paused") || p.Ended() {
		t.Fatal("the pause is not in effect")
	}
	if p.End(); p.Delays(Transaction{}, "paused") || !p.Ended() {
		t.Error("the pause is still in effect")
	}
}
