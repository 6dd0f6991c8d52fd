package orm

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/transport/client"
)

// A scenario runs on a program that keeps its connections, which must be clean afterwards. It gets
// an ID that no row has.
type scenario struct {
	name string
	run  func(t *testing.T, w *world, p *program, id int64)
}

// scenarios cover the features of a block.
var scenarios = []scenario{
	{"ConsistentRead", func(t *testing.T, w *world, p *program, id int64) {
		if p.grpc {
			t.Log("the Go SDK's reads are tested with the command line")
			return
		}
		p.run(t, order(id), "committed")
		query := map[string]any{"name": "note", "args": []any{id}}
		got := p.run(t, request{Read: map[string]any{orders: query, billing: query}}, "read")
		for _, db := range []string{orders, billing} {
			if rows := got.Results[db].Rows; len(rows) != 1 || rows[0].Note != note || got.Position == 0 {
				t.Errorf("the read returned %+v from %s at position %d, want the committed row", rows, db, got.Position)
			}
		}
		got = p.run(t, request{Read: map[string]any{orders: query, payments: payment{}}}, "rejected")
		if !strings.Contains(got.Error, payments) {
			t.Errorf("the error %q does not name the participant that has no snapshots", got.Error)
		}
	}},
	{"AbortByAnotherParticipant", func(t *testing.T, w *world, p *program, id int64) {
		r := order(id, add(id, declinedCard))
		r.After = []step{read(orders, id), read(billing, id)}
		got := p.run(t, r, "aborted")
		if !strings.Contains(got.Error, payments) {
			t.Errorf("the error %q does not name the participant that voted to abort", got.Error)
		}
		equal(t, "the message of the no vote", got.Values["message"], declineMessage)
		if slices.Contains(got.Reads, note) {
			t.Errorf("the application read %q after the abort", got.Reads)
		}
		w.wantRows(t, id, false)
	}},
	{"SwallowedSQLError", func(t *testing.T, w *world, p *program, id int64) {
		p.run(t, order(id, swallow(orders, id)), "database_error", "aborted")
		w.wantRows(t, id, false)
		// An error does not end a transaction on MySQL, so there it is up to the ORM.
		outcomes := []string{"database_error", "aborted"}
		if !w.billing.isPostgres() {
			outcomes = append(outcomes, "committed")
		}
		got := p.run(t, order(id, swallow(billing, id)), outcomes...)
		w.wantRows(t, id, got.Outcome == "committed")
	}},
	{"LateWrite", func(t *testing.T, w *world, p *program, id int64) {
		late := w.newID()
		got := p.run(t, order(id, lateWrite(billing, late)), "committed")
		equal(t, "the late write", got.Late, "rejected")
		w.wantRows(t, id, true)
		w.wantRows(t, late, false)
	}},
	{"HooksRunOnlyAfterACommit", func(t *testing.T, w *world, p *program, id int64) {
		got := p.run(t, order(id, hook(orders, id), hook(billing, id), add(id, declinedCard)), "aborted")
		equal(t, "the number of hooks that ran after an abort", len(got.Hooks), 0)
		got = p.run(t, order(id, hook(orders, id), hook(billing, id)), "committed")
		equal(t, "what the hooks read", got.Hooks, []string{note, note})
		id = w.newID() // In Java, a key makes it a block.
		got = p.run(t, withKey(id, order(id, hook(orders, id))), "committed")
		equal(t, "what the hook read with a key", got.Hooks, []string{note})
	}},
	{"ReadYourOwnWrites", func(t *testing.T, w *world, p *program, id int64) {
		r := order(id, read(orders, id), read(billing, id))
		r.After = []step{read(orders, id), read(billing, id)}
		equal(t, "the reads in and after the block", p.run(t, r, "committed").Reads, []string{note, note, note, note})
	}},
	{"RepeatedKey", repeatedKey},
	{"Prepare", func(t *testing.T, w *world, p *program, id int64) {
		declined := paidOrder(id, declinedCard)
		equal(t, "the message of the no vote", p.run(t, declined, "aborted").Values["message"], declineMessage)
		declined.Join, _ = w.host(t)
		equal(t, "the message in a joined block", p.run(t, declined, "aborted").Values["message"], declineMessage)
		p.run(t, paidOrder(id, validCard, raise()), "user_error")
		w.wantRows(t, id, false)
		w.wantPaidOrder(t, id, p.run(t, paidOrder(id, validCard), "committed"))
	}},
	{"Damage", func(t *testing.T, w *world, p *program, id int64) {
		p.run(t, order(id, add(id, expiredCard)), "damaged")
		w.wantRows(t, id, true)
	}},
	{"UnknownParticipant", func(t *testing.T, w *world, p *program, id int64) {
		p.run(t, order(id, step{Op: "add", Participant: "unregistered", JSON: payment{}}), "rejected")
		w.wantRows(t, id, false)
	}},
	{"Nesting", func(t *testing.T, w *world, p *program, id int64) {
		p.run(t, inBoth(nested()), "refused")
		p.run(t, order(id), "committed")
	}},
	{"KilledAfterPrepare", killedAfterPrepare},
}

func equal[T any](t testing.TB, what string, got, want T) {
	t.Helper()
	if !reflect.DeepEqual(got, want) {
		t.Errorf("%s: got %#v, want %#v", what, got, want)
	}
}

func withKey(id int64, r request) request {
	r.Key = fmt.Sprint("order-", id)
	return r
}

// paidOrder returns a request that authorizes a payment early, stores the authorization's ID in
// both databases, and then runs more steps.
func paidOrder(id int64, card string, more ...step) request {
	return inBoth(append([]step{
		prepare(id, card),
		{Op: "insert", DB: orders, ID: id, NoteFrom: "id"},
		{Op: "insert", DB: billing, ID: id, NoteFrom: "id"},
	}, more...)...)
}

// wantPaidOrder checks that exactly the payment that the application saw was captured and stored.
func (w *world) wantPaidOrder(t testing.TB, id int64, got response) {
	t.Helper()
	if len(got.Prepared) != 1 {
		t.Fatalf("the response %+v does not have the result of one prepare", got)
	}
	authorization := got.Prepared[0].ID
	w.provider.wantCaptured(t, id, authorization)
	equal(t, "the note in orders", w.orders.note(t, id), authorization)
	equal(t, "the note in billing", w.billing.note(t, id), authorization)
}

func repeatedKey(t *testing.T, w *world, p *program, id int64) {
	// An attempt that aborts leaves the key free.
	p.run(t, withKey(id, order(id, raise())), "user_error")
	r := withKey(id, paidOrder(id, validCard))
	r.Value = map[string]any{"order": float64(id), "item": "thé"}
	first := p.run(t, r, "committed")
	if !first.Ran || first.Replayed {
		t.Errorf("the first attempt responded with %+v, want it to run", first)
	}
	want := r.Value
	r.Value = "another value"
	second := p.run(t, r, "committed")
	if second.Ran || !second.Replayed || second.TxID != first.TxID {
		t.Errorf("the second attempt responded with %+v, want a replay of %s", second, first.TxID)
	}
	equal(t, "the first value", first.Value, want)
	equal(t, "the replayed value", second.Value, want)
	w.wantPaidOrder(t, id, first)
}

// killedAfterPrepare kills the program when it calls Commit. The transaction's timeout must end its
// branches, and a new process must then be able to place the same order.
func killedAfterPrepare(t *testing.T, w *world, p *program, id int64) {
	var txid string
	// The test waits for the timeout, so it is short. A busy machine may need a longer one.
	for timeout, prepared := 3*time.Second, false; !prepared; timeout *= 2 {
		if timeout > poll.Timeout {
			t.Fatal("the branches were not prepared when the program called Commit")
		}
		r := withKey(id, order(id, pause()))
		r.TimeoutMS = timeout.Milliseconds()
		commit := p.tap.holdRequest("commit")
		txid, prepared = reachCommit(t, p, r, commit)
		p.kill()
		prepared = prepared && w.orders.hasPrepared(t, txid) && w.billing.hasPrepared(t, txid)
		p.tap.intercept(nil)
		check(t, p.start())
	}
	poll.Until(t, "decree to roll back the branches", func() bool {
		return !w.orders.hasPrepared(t, txid) && !w.billing.hasPrepared(t, txid)
	})
	result, err := w.cluster.Client.Inquire(t.Context(), txid)
	check(t, err)
	equal(t, "the outcome", result.Outcome, client.Aborted)
	w.wantRows(t, id, false)
	p.run(t, withKey(id, order(id)), "committed")
	w.wantRows(t, id, true)
}

// reachCommit runs a request that has a pause step until it reaches the gate. It returns false if
// the transaction ended before that.
func reachCommit(t *testing.T, p *program, r request, commit *gate) (txid string, ok bool) {
	p.send(r)
	paused, err := p.next()
	check(t, err)
	if paused.Paused == "" {
		return "", false
	}
	p.resume()
	select {
	case <-commit.reached:
		return paused.TxID, true
	case <-p.responses:
	case <-time.After(poll.Timeout):
	}
	return "", false
}

// wrongDatabase points an application's pool at a copy of the registered database, which has
// decree's tables too. Nothing may be committed or left prepared in either.
func wrongDatabase(t *testing.T, w *world, s stack, staging *database) {
	p := w.newProgram(t, s, false)
	p.env = append(p.env, "ORDERS_URL="+staging.url(staging.address))
	check(t, p.start())
	id := w.newID()
	if got := p.run(t, order(id), "database_error", "aborted"); !strings.Contains(got.Error, "registered") {
		t.Errorf("the error %q does not say that this is not the registered database", got.Error)
	}
	w.wantRows(t, id, false)
	equal(t, "the note in the wrong database", staging.note(t, id), "")
	equal(t, "the branches prepared in the wrong database", staging.prepared(t), nil)
}

// newStaging creates a database beside "orders" that has decree's tables but is not registered.
func (w *world) newStaging(t *testing.T) *database {
	staging := createDatabase(t, w.orders.server, w.orders.address, "staging")
	w.register(t, staging)
	check(t, w.cluster.Admin.DeleteParticipant(t.Context(), staging.name))
	return staging
}
