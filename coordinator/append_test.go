package coordinator_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/coordinator"
	ct "github.com/decree-tx/decree/coordinator/internal/coordinatortest"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

type appendingMailbox struct{ *ct.Mailbox }

func (m appendingMailbox) Traits() participants.Traits {
	traits := m.Mailbox.Traits()
	traits.Appends = true
	return traits
}

func mail(text string) txn.Branch { return txn.NewBranch("mail", []byte(text)) }

func TestConcurrentMessagesAreAllAppended(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		r.Drivers["mailbox"] = appendingMailbox{r.Mail}
		id, ctx := r.BeginInteractive(), context.Background()
		var waits []func() error
		for _, text := range []string{"1", "2", "1", "3"} { // The second 1 is a retry.
			waits = append(waits, ct.InBackground(func() (*txn.Transaction, error) { return r.Coordinator.Enlist(ctx, id, mail(text)) }))
		}
		res, err := r.Coordinator.Seal(ctx, txn.Prepare{ID: id, Branches: []txn.Branch{mail("4")}}, coordinator.WaitDecision)
		for _, wait := range waits {
			err = errors.Join(err, wait())
		}
		r.MustDecide(res, err, txn.Commit)
		if got := strings.ReplaceAll(string(res.Transaction.Branches[0].Payload), txn.PartSeparator, " "); got != "1 2 3 4" {
			t.Errorf("the messages are %q", got)
		}
		if _, err := r.Coordinator.Enlist(ctx, id, mail("5")); !errors.Is(err, txn.ErrSealed) {
			t.Errorf("a message after the commit: %v", err)
		}
	})
}

func TestAppendedMessagesCountAgainstTheLimits(t *testing.T) {
	ct.Run(t, coordinator.Config{MaxPayload: 900, MaxTransactionBytes: 900, MaxUndecidedBytes: 1000}, func(r *ct.Rig) {
		r.Drivers["mailbox"] = appendingMailbox{r.Mail}
		one, other := r.BeginInteractive(), r.BeginInteractive()
		enlist := func(id txn.TxID, letter string) error {
			_, err := r.Coordinator.Enlist(context.Background(), id, mail(strings.Repeat(letter, 400)))
			return err
		}
		if err := errors.Join(enlist(one, "a"), enlist(one, "b")); err != nil {
			t.Fatal(err)
		}
		if err := enlist(one, "c"); !errors.Is(err, coordinator.ErrTooLarge) {
			t.Errorf("beyond the limit of a transaction: %v", err)
		}
		ct.WantBusy(t, "beyond the limit of all transactions", enlist(other, "a"))
		time.Sleep(2 * time.Hour)
		if leaks := r.Coordinator.Leaks(); leaks != nil {
			t.Error(leaks)
		}
	})
}
