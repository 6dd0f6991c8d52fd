package mysql

import (
	"context"
	"errors"
	"fmt"
)

// errMultiplexed rejects a proxy that does not pin each connection to one server session. The text
// is constant, so that repeated inspections log it only once.
var errMultiplexed = errors.New("a proxy spreads one connection's statements over several sessions (multiplexing or read/write splitting), but a branch needs a single session: point the DSN directly at the server, or disable that proxy feature for this user")

// multiplexing detects such a proxy by checking each connection's ID and named lock. A proxy may
// reuse the same session while it is free, so the check runs twice, the first time while one
// connection is in a transaction.
func (i inspection) multiplexing(ctx context.Context) error {
	for _, statement := range []string{"START TRANSACTION", "COMMIT"} {
		if _, err := i.users.exec(ctx, statement); err != nil {
			return fmt.Errorf("check for a proxy: %w", err)
		}
		for _, s := range []*session{i.users, i.session} {
			row, err := s.row(ctx, "SELECT CONNECTION_ID(), IS_USED_LOCK(?)", s.owner.Lock)
			if err != nil {
				return fmt.Errorf("check for a proxy: %w", err)
			}
			var connection, holder uint64
			if err := row.scan(&connection, &holder); err != nil {
				return err
			}
			// A session from the branch pool may have released its lock.
			if connection != s.owner.Connection || s == i.session && holder != connection {
				i.users.close() // it may have an open transaction
				return errMultiplexed
			}
		}
	}
	return nil
}
