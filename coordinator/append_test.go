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
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

type appendingMailbox struct{ *ct.Mailbox }

func (m appendingMailbox) Traits() participants.Traits {
	traits := m.Mailbox.Traits()
	traits.Appends = true
	return traits
}

func (appendingMailbox) CheckPayload(_, payload []byte) error {
	if strings.Count(string(payload), txn.PartSeparator) >= 4 {
		return errors.New("too many messages")
	}
	return nil
}

func mail(text string) txn.Branch {
	b := txn.NewBranch("mail", []byte(text))
	b.Appendable = true
	return b
}

func TestConcurrentMessagesCannotExceedTheDriversLimit(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		r.Drivers["mailbox"] = appendingMailbox{r.Mail}
		id, accepted := r.BeginInteractive(), 0
		var waits []func() error
		for _, text := range strings.Split("1234567", "") {
			waits = append(waits, ct.InBackground(func() (*txn.Transaction, error) { return r.Coordinator.Enlist(context.Background(), id, mail(text)) }))
		}
		for _, wait := range waits {
			if err := wait(); err == nil {
				accepted++
			} else if !errors.Is(err, coordinator.ErrInvalid) {
				t.Error(err)
			}
		}
		if accepted != 4 {
			t.Errorf("%d messages were accepted, want 4", accepted)
		}
	})
}

func TestConcurrentMessagesAreAllAppended(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		r.Drivers["mailbox"] = appendingMailbox{r.Mail}
		id, ctx := r.BeginInteractive(), context.Background()
		var waits []func() error
		for _, text := range []string{"1", "2", "1", "3"} { // The second 1 is a retry.
			waits = append(waits, ct.InBackground(func() (*txn.Transaction, error) { return r.Coordinator.Enlist(ctx, id, mail(text)) }))
		}
		for _, wait := range waits {
			if err := wait(); err != nil {
				t.Error(err)
			}
		}
		res, err := r.Coordinator.Seal(ctx, txn.Prepare{ID: id, Branches: []txn.Branch{mail("4")}}, coordinator.WaitDecision)
		r.MustDecide(res, err, txn.Commit)
		if got := strings.ReplaceAll(string(res.Transaction.Branches[0].Payload), txn.PartSeparator, " "); got != "1 2 3 4" && got != "1 3 2 4" {
			t.Errorf("the messages are %q", got)
		}
	})
}

func TestNoMessageIsAppendedAfterTheCommit(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		r.Drivers["mailbox"] = appendingMailbox{r.Mail}
		r.Mail.SetDown(true)
		id, ctx := r.BeginInteractive(), context.Background()
		res, err := r.Coordinator.Seal(ctx, txn.Prepare{ID: id, Branches: []txn.Branch{mail("1")}}, coordinator.WaitDecision)
		r.MustDecide(res, err, txn.Commit)
		if _, err := r.Coordinator.Enlist(ctx, id, mail("2")); !errors.Is(err, txn.ErrSealed) {
			t.Errorf("got %v", err)
		}
	})
}

func TestAppendedMessagesCountAgainstTheLimits(t *testing.T) {
	tier.From(t, tier.CI)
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
