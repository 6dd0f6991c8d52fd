package mysql

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/marker"
	"github.com/decree-tx/decree/participants/sqldriver"
)

var (
	_ participants.HolderLister  = (*participant)(nil)
	_ participants.SessionFinder = (*participant)(nil)
)

// holders selects this database's sessions that hold row locks and are not waiting for one. The
// join omits prepared branches without a session, whose thread ID is 0.
const holders = "SELECT p.id, CONCAT_WS(', ', p.user, p.host), TIMESTAMPDIFF(SECOND, t.trx_started, NOW())" +
	" FROM information_schema.innodb_trx t" +
	" JOIN /*M! information_schema.processlist */ /*!80000 performance_schema.processlist */ p ON p.id = t.trx_mysql_thread_id" +
	" WHERE p.id <> CONNECTION_ID() AND p.db = DATABASE() AND t.trx_rows_locked > 0 AND t.trx_state <> 'LOCK WAIT'" +
	" AND t.trx_started <= NOW() - INTERVAL ? SECOND ORDER BY t.trx_started"

// Holders implements participants.HolderLister.
func (p *participant) Holders(ctx context.Context) (found []participants.Holder, err error) {
	err = p.withSession(ctx, func(s *session) error {
		rows, err := s.query(ctx, holders, int64(time.Duration(p.cfg.LockTimeout)/time.Second))
		for _, r := range rows {
			var id uint64
			var who string
			var seconds int64
			if err := r.scan(&id, &who, &seconds); err != nil {
				return err
			}
			if p.pool.lends(id) || p.branchPool.lends(id) || len(found) == participants.HoldersTold {
				continue
			}
			found = append(found, participants.Holder{
				Session: fmt.Sprint(id), Who: strings.ReplaceAll(who, ". ", " "), Open: time.Duration(seconds) * time.Second,
				End: fmt.Sprintf("KILL %d", id),
			})
		}
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("list sessions that hold locks: %w", err)
	}
	return found, nil
}

// SessionOf implements participants.SessionFinder.
func (p *participant) SessionOf(ctx context.Context, b participants.Branch) (id string, err error) {
	name, err := sqldriver.NameOf(b)
	if err != nil {
		return "", err
	}
	seen, err := p.readPrepared(ctx, name)
	owner, named := marker.ParseMySQLOwner(seen.owner)
	if err != nil || !named || seen.visible || seen.listed {
		return "", err
	}
	err = p.withSession(ctx, func(s *session) error {
		waits, err := s.query(ctx, "SELECT 1 FROM information_schema.innodb_trx WHERE trx_mysql_thread_id = ? AND trx_state = 'LOCK WAIT'", int64(owner.Connection))
		if err == nil && len(waits) == 0 {
			id = fmt.Sprint(owner.Connection)
		}
		return err
	})
	return id, err
}
