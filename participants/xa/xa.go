// Package xa is the driver for resources that only an application can reach, such as a JMS broker behind an
// XAResource. decree never connects to them. The application prepares and finishes each branch, and acknowledges it.
// docs/reference/xa-driver.md has the protocol.
package xa

import (
	"context"
	"errors"
	"fmt"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/input"
)

// level is fsm.LevelXA, which this package cannot import.
const level = 22

// Driver implements [participants.Driver].
type Driver struct{}

// presumesCommit parses a configuration, and reports whether it has "missing: committed".
func presumesCommit(config []byte) (bool, error) {
	var c struct {
		Missing string `json:"missing"`
	}
	if len(config) > 0 {
		if err := input.Decode(config, &c); err != nil {
			return false, err
		}
	}
	if c.Missing != "" && c.Missing != "damage" && c.Missing != "committed" {
		return false, fmt.Errorf(`missing: invalid value %.32q; use "damage" or "committed"`, c.Missing)
	}
	return c.Missing == "committed", nil
}

// Check implements [participants.Driver].
func (Driver) Check(config []byte) error {
	_, err := presumesCommit(config)
	return err
}

// Traits implements [participants.TraitsDriver].
func (Driver) Traits() participants.Traits {
	return participants.Traits{
		XA:    true,
		Level: func([]byte) (int, string) { return level, "the xa driver" },
		PresumesCommit: func(config []byte) bool {
			presumes, _ := presumesCommit(config)
			return presumes
		},
		Promise: func(config []byte) string {
			if presumes, _ := presumesCommit(config); !presumes {
				return ""
			}
			return "a prepared branch never disappears without a commit or a heuristic outcome; otherwise decree does not notice the lost change"
		},
	}
}

// Open implements [participants.Driver].
func (Driver) Open(context.Context, participants.Registration, hclog.Logger) (participants.Participant, error) {
	return unreachable{}, nil
}

var errUnreachable = errors.New("only the application can reach an xa participant")

// unreachable refuses every call, so that no branch can count as finished without an acknowledgement.
type unreachable struct{}

func (unreachable) Prepare(context.Context, participants.Branch) (participants.Vote, error) {
	return participants.Vote{}, errUnreachable
}

func (unreachable) Recover(context.Context, string) ([]participants.Branch, error) {
	return nil, errUnreachable
}

func (unreachable) Commit(context.Context, participants.Branch) error { return errUnreachable }
func (unreachable) Abort(context.Context, participants.Branch) error  { return errUnreachable }
func (unreachable) Recovers() bool                                    { return true } // through the application's scans
func (unreachable) Close() error                                      { return nil }
