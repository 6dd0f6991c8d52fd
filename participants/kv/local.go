package kv

import (
	"fmt"
	"os"

	"github.com/decree-tx/decree/participants"
)

// CheckLocal implements [participants.LocalChecker].
func (*Driver) CheckLocal(r participants.Registration) error {
	c, err := parseConfig(r.Config)
	if err != nil {
		return err
	}
	if _, err := os.Stat(c.Path); err != nil { // opening the store would take the leader's lock on it
		return fmt.Errorf("%w (to use a store from several machines, serve it with decree participant kv; do not copy it)", err)
	}
	return nil
}
