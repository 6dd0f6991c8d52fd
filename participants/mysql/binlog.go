package mysql

import (
	"context"
	"fmt"
	"time"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/marker"
)

// This file reports the effects of XA on the readers of the binary log.

const (
	xaManual = "docs/operate/mysql-xa.md"

	// suspectFor is how long a check mentions a restart. The driver cannot see the repair of a replica.
	suspectFor = 24 * time.Hour
)

func (s *session) hasBinaryLog(ctx context.Context) (bool, error) {
	on, err := s.number(ctx, "SELECT @@global.log_bin")
	return on != 0, err
}

// noteInherited records that the driver is about to end a branch that is older than the server's
// start. If MariaDB crashed after it had logged the end of that branch, it now logs the end again,
// and its replicas stop at the unknown XID.
func (p *participant) noteInherited(ctx context.Context, s *session, name marker.Branch) error {
	if !s.server.logsEndTwice {
		return nil
	}
	logged, err := s.hasBinaryLog(ctx)
	if logged {
		now := time.Now()
		p.branches.inherited.Store(&now)
		p.log.Warn("ending a branch from before a restart or failover of MariaDB; after a crash, this can stop its replicas", "xid", name.XID().String(), "see", xaManual)
	}
	return err
}

// stoppedReplicas reports an event that is known to stop replicas. One that has stopped applying the log
// still receives and acknowledges it, so it looks healthy from the primary.
func stoppedReplicas(inherited *time.Time, now time.Time) []participants.Finding {
	if inherited == nil || now.Sub(*inherited) >= suspectFor {
		return nil
	}
	return []participants.Finding{{Name: stoppedReplica, Latent: true,
		Detail: "at " + inherited.UTC().Format(time.RFC3339) + ", decree had to end a branch from before a restart or failover of MariaDB, which after a crash " +
			"can stop a replica with error 1397: run SHOW REPLICA STATUS on each replica, and see " + xaManual}}
}

// keylessTables reports the tables on which XA can stall a replica. Without a key, the replica scans
// for each changed row, and waits for the locks of a prepared branch whose commit is further on in
// the same log. A unique key on NOT NULL columns also shows as PRI, and serves as well.
func (s *session) keylessTables(ctx context.Context) (found []participants.Finding, err error) {
	rows, err := s.query(ctx, "SELECT table_name FROM information_schema.tables"+
		" WHERE table_schema = DATABASE() AND table_type IN ('BASE TABLE', 'SYSTEM VERSIONED') AND engine = 'InnoDB' AND table_name NOT IN"+
		" (SELECT table_name FROM information_schema.columns WHERE table_schema = DATABASE() AND column_key = 'PRI') ORDER BY 1")
	if err != nil {
		return nil, fmt.Errorf("list the tables without a primary key: %w", err)
	}
	for _, r := range rows {
		table := fmt.Sprint(r[0])
		found = append(found, participants.Finding{Name: keylessTable + ":" + table, Latent: true,
			Detail: "the table " + table + " has no primary key, so XA branches that update or delete its rows can stop a replica permanently: add a primary key"})
	}
	return found, nil
}
