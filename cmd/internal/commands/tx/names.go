package tx

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/decree-tx/decree/cmd/internal/cli"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

// auditPage is the API's limit for one page of the audit log.
const auditPage = 1000

// unregisteredError means that a filter names a participant that is not registered.
type unregisteredError struct{ name, near string }

func (e *unregisteredError) Error() string {
	text := "no participant " + e.name + " is registered"
	if e.near != "" {
		text += "; did you mean " + e.near + "?"
	}
	return text
}

func (*unregisteredError) Unwrap() error { return client.ErrUnknownParticipant }

// checkRegistered returns an *unregisteredError if the cluster says that a participant is not
// registered. It returns nil if the name is empty or the caller may not ask.
func checkRegistered(ctx context.Context, env *cli.Env, c *client.Client, name string) error {
	if name == "" {
		return nil
	}
	_, err := cli.Request(ctx, env.Conn.RequestTimeout, func(ctx context.Context) (*decreev1.Participant, error) {
		return c.Participant(ctx, name)
	})
	switch {
	case errors.Is(err, client.ErrUnknownParticipant):
		near, _ := cli.SuggestParticipant(ctx, c, name)
		return &unregisteredError{name, near}
	case errors.Is(err, client.ErrDenied):
		return nil
	}
	return err
}

// warnOfUnregistered explains an empty list if the participant is not registered.
func warnOfUnregistered(ctx context.Context, env *cli.Env, c *client.Client, name string) {
	if err := checkRegistered(ctx, env, c, name); errors.Is(err, client.ErrUnknownParticipant) {
		env.Warn(err.Error())
	}
}

// requireKnown fails an action that has selected nothing if the cluster has no record of its participant.
// A removed participant causes only a warning, so that a script that cleans up after it can run again.
func requireKnown(ctx context.Context, env *cli.Env, c *client.Client, name string) error {
	unregistered := checkRegistered(ctx, env, c, name)
	if !errors.Is(unregistered, client.ErrUnknownParticipant) {
		return unregistered
	}
	removed, err := cli.Request(ctx, env.Conn.RequestTimeout, func(ctx context.Context) (bool, error) {
		return wasRegistered(ctx, c, name)
	})
	switch {
	case removed || errors.Is(err, client.ErrDenied):
		env.Warn(unregistered.Error())
		return nil
	case err != nil:
		return errors.Join(unregistered, fmt.Errorf("cannot check whether it was removed: %w", err))
	}
	return unregistered
}

// wasRegistered looks for a participant in the audit log. It searches the history, which can be slow,
// only if older records have been dropped or are hidden from the caller.
func wasRegistered(ctx context.Context, c *client.Client, name string) (bool, error) {
	for before, more := uint64(0), true; more; {
		page, err := c.Audit(ctx, 0, before, auditPage)
		if err != nil {
			return false, err
		}
		for _, r := range page.Records {
			registry := r.GetAction() == "put participant" || r.GetAction() == "delete participant"
			if registry && r.GetTarget() == name && !r.GetRefused() {
				return true, nil
			}
			if r.GetNumber() == 1 {
				return false, nil
			}
		}
		before, more = page.Next, page.Next != 0
	}
	for _, err := range c.List(ctx, client.Filter{Participant: name}) {
		return err == nil, err
	}
	return false, nil
}

// requireExisting fails if a delivery was skipped because it does not exist: its transaction is unknown
// or undecided, or lacks the branch. A delivery that has finished in the meantime is not an error.
func requireExisting(ctx context.Context, env *cli.Env, c *client.Client, skipped []*decreev1.SkippedDelivery) error {
	for _, s := range skipped {
		t, err := cli.Request(ctx, env.Conn.RequestTimeout, func(ctx context.Context) (*decreev1.Transaction, error) {
			return c.Get(ctx, s.GetTxid())
		})
		if err == nil && !slices.ContainsFunc(t.GetBranches(), func(b *decreev1.Branch) bool { return b.GetNumber() == s.GetBranch() }) {
			err = client.ErrNoSuchBranch
		} else if err == nil && t.GetDecided() == nil {
			err = client.ErrNotDecided
		}
		if err != nil && !errors.Is(err, client.ErrExpired) && !errors.Is(err, client.ErrDenied) {
			env.Advice = "decree delivery list shows the deliveries that have not succeeded"
			return fmt.Errorf("delivery %s: %w", deliveryName(s.GetTxid(), s.GetBranch()), err)
		}
	}
	return nil
}
