package postgres

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"strings"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/marker"
	"github.com/decree-tx/decree/participants/sqldriver"
)

// branch is a branch with its name in the database.
type branch struct {
	participants.Branch
	name marker.Branch
}

// branchState is what the database shows of a branch.
type branchState struct {
	prepared   bool // it is in the list of prepared transactions
	held       bool // somebody is at work on it, or it is prepared
	worker     bool // it is a session that is at work, and could be ended
	sameDigest bool // what is held has the content that was asked for

	row   participants.Record // StatusUnknown: there is no row that can be seen
	fence participants.Fence
}

// readState asks what the database shows of a branch. It does so in two transactions:
// a branch that commits becomes visible before it lets go, so that one which is
// neither held in the first nor visible in the second was not there in between.
func (p *participant) readState(ctx context.Context, s *session, b branch) (branchState, error) {
	batch := s.batch(ctx)
	batch.query(p.sql.Holders, b.name.GID(), b.name.PostgresLock(), b.name.PostgresContentLock(b.Digest))
	batch.endPart()
	batch.query(p.sql.Look, b.name.GID(), b.Cluster)
	responses, err := batch.send()
	if err != nil {
		return branchState{}, err
	}
	for _, a := range responses {
		if a.err != nil {
			return branchState{}, a.err
		}
		if len(a.rows) != 1 {
			return branchState{}, fmt.Errorf("unexpected number of rows from the marker tables: %d", len(a.rows))
		}
	}
	holders, look := responses[0].rows[0], responses[1].rows[0]
	seen := branchState{
		prepared:   holders.bool(0),
		held:       holders.bool(1),
		worker:     holders.text(2) != "0",
		sameDigest: holders.bool(3),
	}
	if seen.row, err = parseRecord(look, 0); err != nil {
		return branchState{}, err
	}
	if seen.fence, err = parseFence(look, 3); err != nil {
		return branchState{}, err
	}
	p.fences.Learn(b.Cluster, seen.fence)
	return seen, nil
}

// parseRecord reads state, digest and reason in three columns of a row.
func parseRecord(r row, column int) (participants.Record, error) {
	var rec participants.Record
	switch state := r.text(column); state {
	case "":
		return rec, nil
	case marker.Prepared:
		rec.Status = participants.StatusCommitted // or nobody could see it
	case marker.Aborted:
		rec = sqldriver.Tombstone(r.text(column + 2))
	default:
		return rec, fmt.Errorf("a row of decree_branch has invalid state %.32q", state)
	}
	if digest := r.text(column + 1); digest != "" {
		raw, err := hex.DecodeString(strings.TrimPrefix(digest, `\x`))
		if err != nil || len(raw) != len(rec.Digest) {
			return rec, errors.New("a row of decree_branch has an invalid digest")
		}
		copy(rec.Digest[:], raw)
	}
	return rec, nil
}

// record is what is known of the branch by now. False means that a moment later
// more will be: it is on its way, into the list of prepared transactions or out of
// it.
func (v branchState) record(digest txn.Digest) (participants.Record, bool) {
	switch {
	case v.row.Status != participants.StatusUnknown:
		return v.row, true
	case v.prepared && v.held && v.sameDigest:
		return participants.Record{Status: participants.StatusPrepared, Digest: digest}, true
	case v.prepared && v.held:
		return participants.Record{Status: participants.StatusPrepared}, true // of other content
	default:
		return participants.Record{}, !v.prepared && !v.held
	}
}

var errUnreplicated = errors.New("the synchronous standbys have not confirmed the write")

// awaitStandbys makes sure that what was seen is as durable as the server makes a commit. A
// branch is in the list before the synchronous standbys have it.
func (p *participant) awaitStandbys(ctx context.Context, s *session, cluster string) error {
	s.unreplicated = false
	if _, err := s.query(ctx, p.sql.Sync, cluster); err != nil {
		return err
	}
	if s.unreplicated {
		return errUnreplicated
	}
	return nil
}

// Status implements participants.StatusReporter.
func (p *participant) Status(ctx context.Context, b participants.Branch) (status participants.Status, err error) {
	name, err := sqldriver.NameOf(b)
	if err != nil {
		return participants.StatusUnknown, err
	}
	err = p.withSession(ctx, func(s *session) error {
		for retry := backoff(0); ; {
			seen, err := p.readState(ctx, s, branch{b, name})
			if err != nil {
				return err
			}
			if rec, settled := seen.record(b.Digest); settled {
				status = rec.Status
				return nil
			}
			if seen.prepared { // by an application that did not take the name's lock
				status = participants.StatusPrepared
				return nil
			}
			if !retry.wait(ctx) {
				return context.Cause(ctx)
			}
		}
	})
	if err != nil {
		return participants.StatusUnknown, fmt.Errorf("status of %s: %w", b.Name(), err)
	}
	return status, nil
}
