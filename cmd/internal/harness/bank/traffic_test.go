package bank

import (
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/participanttest/databases"
)

// These tests check that the requests match the ledger, on which the audit depends.

// participant returns a Participant without a running service.
func participant(t *testing.T, name string) *localcluster.Participant {
	t.Helper()
	p, err := localcluster.ConnectParticipant(name, "127.0.0.1:1", nil)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { p.Close() })
	return p
}

func newBank(t *testing.T) *Bank {
	t.Helper()
	b := &Bank{Accounts: 5, Balance: 1000, Sim: participant(t, "courier"), Ledger: &Ledger{}}
	for _, name := range []string{"bank-a", "bank-b", "bank-c", "bank-d"} {
		b.Stores = append(b.Stores, NewKV(participant(t, name), ""))
	}
	return b
}

func TestTransfersPreserveTheTotal(t *testing.T) {
	b := newBank(t)
	kinds, sides := map[Expectation]int{}, map[int]int{}
	simulated, first := 0, 0
	for n := range 300 {
		o := b.Transfer(7, n)
		kinds[o.Expect]++
		if o.Sim != nil {
			simulated++
		}
		sum, payers := int64(0), 0
		for _, m := range o.Moves {
			sum += m.Amount
			if m.Amount < 0 {
				payers++
			}
		}
		if sum != 0 || payers != 1 {
			t.Errorf("transfer %d makes %d, and %d pay", n, sum, payers)
		}
		banks := len(o.Participants())
		if o.Sim != nil {
			banks--
		}
		if banks != len(o.Moves) {
			t.Errorf("transfer %d has %d moves at %d banks: a participant has one branch", n, len(o.Moves), banks)
		}
		sides[banks]++
		if o.Moves[0].Amount < 0 {
			first++
		}
	}
	if kinds[MustAbort] < 30 || kinds[Either] < 200 || simulated < 50 {
		t.Errorf("of 300 transfers %v, %d with a simulated service", kinds, simulated)
	}
	if sides[2] < 150 || sides[3] < 30 || sides[4] < 5 || first < 75 || first > 200 {
		t.Errorf("of 300 transfers so many have two, three and four sides: %v; of %d the payer is the first branch", sides, first)
	}
}

func TestAShareOfTransfersUsesTheHotAccounts(t *testing.T) {
	b := &Bank{Accounts: 10_000, Balance: 1000, Hot: 0.25, Stores: []AccountStore{AttachSQL("a", databases.Postgres, "", nil), AttachSQL("b", databases.Postgres, "", nil)}}
	hot := 0
	for n := range 1000 {
		moves := b.Transfer(7, n).Moves
		if !slices.ContainsFunc(moves, func(m Move) bool { return m.Account != b.Account(m.Account.Bank, 0) }) {
			hot++
		}
	}
	if hot < 200 || hot > 300 {
		t.Errorf("%d of 1000 transfers use both hot accounts, want about 250", hot)
	}
}

func TestTransfersRepeatWithTheirSeed(t *testing.T) {
	b := newBank(t)
	same, other := 0, 0
	for n := range 50 {
		one, again, another := b.Transfer(1, n), b.Transfer(1, n), b.Transfer(2, n)
		if slices.Equal(one.Moves, again.Moves) {
			same++
		}
		if !slices.Equal(one.Moves, another.Moves) {
			other++
		}
	}
	if same != 50 || other < 40 {
		t.Errorf("%d of 50 repeat with the seed, %d differ with another", same, other)
	}
}

// Only withdrawals have a minimum balance, and the branches follow the order of Participants.
func TestOrdersAsPayloads(t *testing.T) {
	o := Order{
		Moves: []Move{{bob, -30}, {alice, 10}, {Account{"bank-a", "carol"}, 20}},
		Sim:   &SimBranch{Participant: "courier", Vote: "abort", Reason: "no van", Delay: 2 * time.Second},
	}
	if got := strings.Join(o.Participants(), " "); got != "bank-b bank-a courier" {
		t.Errorf("participants %s", got)
	}
	store, database, wallet := NewKV(participant(t, "bank-a"), ""), AttachSQL("bank-b", databases.Postgres, "", nil), NewWallet(participant(t, "bank-c"), "")
	for _, tt := range []struct {
		payload any
		want    string
	}{
		{store.Payload(o.at("bank-b"), false), `{"ops":[{"op":"add","key":"bob","amount":-30,"min":0}]}`},
		{store.Payload(o.at("bank-a"), false), `{"ops":[{"op":"add","key":"alice","amount":10},{"op":"add","key":"carol","amount":20}]}`},
		{database.Payload(o.at("bank-b"), false), `{"statements":[{"name":"debit","args":{"account":"bob","amount":30}}]}`},
		{database.Payload(o.at("bank-a"), true), `{"statements":[{"name":"open","args":{"account":"alice","amount":10}},{"name":"open","args":{"account":"carol","amount":20}}]}`},
		{wallet.Payload(o.at("bank-b"), false), `{"moves":[{"account":"bob","amount":-30}]}`},
		{o.Sim, `{"delay":"2s","parcel":"one","reason":"no van","vote":"abort"}`},
	} {
		if got, err := json.Marshal(tt.payload); err != nil || string(got) != tt.want {
			t.Errorf("payload %s (%v), want %s", got, err, tt.want)
		}
	}
	if got := len((&Bank{Stores: []AccountStore{store, database}}).Transaction(o).Branches); got != 3 {
		t.Errorf("%d branches", got)
	}
}

var errAny = errors.New("any")

// An order must be in the ledger before it is sent, and in exactly one of its lists.
func TestLedgerTracksOrdersInFlight(t *testing.T) {
	l := &Ledger{}
	l.begin(Order{TxID: "a"})
	l.begin(Order{TxID: "b"})
	l.add(Entry{Order: Order{TxID: "a"}})
	if running, told := l.Running(), l.Entries(); len(running) != 1 || running[0].TxID != "b" || len(told) != 1 || told[0].TxID != "a" {
		t.Errorf("running %v, finished %v", running, told)
	}
}

func TestFirstAnswer(t *testing.T) {
	l := &Ledger{}
	start := time.Now()
	l.add(Entry{Answered: start})
	l.add(Entry{Answered: start.Add(2 * time.Second), Err: errAny})
	if _, ok := l.FirstAnswer(start); ok {
		t.Error("an answer before the moment, or a failure, was taken for an answer after it")
	}
	l.add(Entry{Answered: start.Add(3 * time.Second)})
	if at, ok := l.FirstAnswer(start); !ok || at.Sub(start) != 3*time.Second {
		t.Errorf("first answer after %s (%t), want 3s", at.Sub(start), ok)
	}
}
