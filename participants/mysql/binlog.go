package mysql

import (
	"context"
	"time"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/marker"
)

// This file warns about the effects of XA on the readers of the binary log.

const (
	xaManual = "docs/operate/mysql-xa.md"

	binaryLogWarning = "the binary log will contain the rows of aborted XA branches, and a replica seeded from a dump that was taken under load can stop: see " + xaManual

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

// applierWarning says what is known about whether the replicas apply the log. One that has stopped
// applying it still receives and acknowledges it, so it looks healthy from the primary.
func (p *participant) applierWarning(now time.Time) string {
	const advice = "Run SHOW REPLICA STATUS on each replica, and see " + xaManual
	if at := p.branches.inherited.Load(); at != nil && now.Sub(*at) < suspectFor {
		return participants.ReplicationSuspect + "at " + at.UTC().Format(time.RFC3339) + ", decree had to end a branch from before a restart or failover of MariaDB. " +
			"After a crash, that can stop a replica with error 1397. " + advice
	}
	return participants.ReplicationUnchecked + "decree cannot see whether the replicas apply what they receive. " + advice
}
