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

func (b branch) prepareSQL() string { return "PREPARE TRANSACTION '" + b.name.GID() + "'" }

// branchState is the state of a branch in the database.
type branchState struct {
	prepared   bool // it is in pg_prepared_xacts
	held       bool // a session or a prepared transaction holds the lock on its name
	worker     bool // the holder is a running session, which can be terminated
	sameDigest bool // the holder has the caller's digest

	row   participants.Record // StatusUnknown if no row is visible
	fence participants.Fence
}

// readState reads the branch's locks, and then its marker row in a second transaction. A committing branch
// makes its row visible before it releases its locks, so this sequence cannot miss a commit.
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

// parseRecord reads the state, digest and reason from three consecutive columns.
func parseRecord(r row, column int) (participants.Record, error) {
	var rec participants.Record
	switch state := r.text(column); state {
	case "":
		return rec, nil
	case marker.Prepared:
		rec.Status = participants.StatusCommitted // the row is visible only after the commit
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

// record returns the branch's record. It returns false if the branch is being prepared or finished right now,
// or is a member of a prepared batch, so the caller should read it again.
func (v branchState) record(digest txn.Digest) (participants.Record, bool) {
	switch {
	case v.row.Status != participants.StatusUnknown:
		return v.row, true
	case v.prepared && v.held && v.sameDigest:
		return participants.Record{Status: participants.StatusPrepared, Digest: digest}, true
	case v.prepared && v.held:
		return participants.Record{Status: participants.StatusPrepared}, true // with a different digest
	default:
		return participants.Record{}, !v.prepared && !v.held
	}
}

var errUnreplicated = errors.New("the synchronous standbys have not confirmed the write")

// awaitStandbys commits a dummy write, and so waits until the synchronous standbys have everything that the
// session has seen. A branch appears in pg_prepared_xacts before they have it.
func (p *participant) awaitStandbys(ctx context.Context, s *session, cluster string) error {
	s.unreplicated = false
	key, batch := marker.SyncKey(cluster), s.batch(ctx)
	batch.exec(p.sql.Sync, key)
	batch.exec(p.sql.Unmark, key)
	if _, err := sendAll(batch); err != nil {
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
	for retry := newBackoff(); err == nil; { // The wait holds no connection, because it can last as long as a batch is prepared.
		var seen branchState
		err = p.withSession(ctx, func(s *session) (err error) {
			seen, err = p.readState(ctx, s, branch{b, name})
			return err
		})
		switch rec, settled := seen.record(b.Digest); {
		case err != nil:
		case settled:
			return rec.Status, nil
		case seen.prepared: // by an application that did not take the name's lock
			return participants.StatusPrepared, nil
		case !retry.Wait(ctx):
			err = context.Cause(ctx)
		}
	}
	return participants.StatusUnknown, fmt.Errorf("status of %s: %w", b.Name(), err)
}
