package mysql

import (
	"fmt"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/participants"
)

// CheckLocal implements [participants.LocalChecker].
func (Driver) CheckLocal(r participants.Registration) error {
	c, err := parseConfig(r.Config)
	if err != nil {
		return err
	}
	dsn, err := c.DSN.Resolve()
	if err != nil {
		return err
	}
	if _, err := parseDSN(dsn, hclog.NewNullLogger()); err != nil {
		return fmt.Errorf("secret %s: %w", c.DSN, err)
	}
	return nil
}
