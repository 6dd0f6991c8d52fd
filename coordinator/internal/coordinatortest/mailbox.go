package coordinatortest

import (
	"context"
	"errors"
	"sync"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// Mailbox is a deferred participant, which is not called before the commit. It is also its own driver.
type Mailbox struct {
	Mu       sync.Mutex // guards all fields
	Down     bool
	payloads []string
	Aborts   int
}

// Check implements participants.Driver.
func (*Mailbox) Check([]byte) error { return nil }

// Recovers implements participants.Participant.
func (*Mailbox) Recovers() bool { return false }

// Close implements participants.Participant.
func (*Mailbox) Close() error { return nil }

// SetDown makes every commit fail, or succeed again.
func (m *Mailbox) SetDown(down bool) { m.Mu.Lock(); m.Down = down; m.Mu.Unlock() }

// Messages returns the payloads that were committed, in order.
func (m *Mailbox) Messages() (all []string) {
	m.Mu.Lock()
	defer m.Mu.Unlock()
	return append(all, m.payloads...)
}

// Traits implements participants.TraitsDriver.
func (*Mailbox) Traits() participants.Traits {
	return participants.Traits{Mode: func([]byte) txn.Mode { return txn.Deferred }}
}

// CheckPayload implements participants.PayloadChecker.
func (*Mailbox) CheckPayload(_, payload []byte) error {
	if len(payload) == 0 {
		return errors.New("an empty message")
	}
	return nil
}

// Open implements participants.Driver.
func (m *Mailbox) Open(context.Context, participants.Registration, hclog.Logger) (participants.Participant, error) {
	return m, nil
}

// Prepare implements participants.Participant.
func (*Mailbox) Prepare(context.Context, participants.Branch) (participants.Vote, error) {
	return participants.Vote{}, errors.New("asked before the commit")
}

// Commit implements participants.Participant.
func (m *Mailbox) Commit(_ context.Context, b participants.Branch) error {
	m.Mu.Lock()
	defer m.Mu.Unlock()
	if m.Down {
		return errors.New("down")
	}
	if string(b.Payload) == "to nobody" {
		return errors.New("no such address")
	}
	m.payloads = append(m.payloads, string(b.Payload))
	return nil
}

// Abort implements participants.Participant.
func (m *Mailbox) Abort(context.Context, participants.Branch) error {
	m.Mu.Lock()
	defer m.Mu.Unlock()
	m.Aborts++
	return nil
}

// Recover implements participants.Participant.
func (*Mailbox) Recover(context.Context, string) ([]participants.Branch, error) {
	return nil, nil
}
