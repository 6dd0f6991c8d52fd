package kv

import (
	"os"

	"github.com/decree-tx/decree/participants"
)

// CheckLocal implements [participants.LocalChecker].
func (*Driver) CheckLocal(r participants.Registration) error {
	c, err := parseConfig(r.Config)
	if err != nil {
		return err
	}
	_, err = os.Stat(c.Path) // opening the store would take the leader's lock on it
	return err
}
