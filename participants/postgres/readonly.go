package postgres

import (
	"context"
	"errors"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/postgres/pgerr"
)

// A branch reads only if it leaves no effect, whatever its SQL looks like. Most of
// what writes is refused in a read-only transaction. What is not shows by the number
// that a transaction has only once it writes something (a large object, before
// PostgreSQL 16), or by what the server says when it is given a notification.
const (
	traceNotifications = `SELECT set_config('trace_notify', 'on', true), set_config('client_min_messages', 'debug1', true)`
	hasWritten         = `SELECT txid_current_if_assigned() IS NOT NULL`
)

// readOnly runs a branch that only reads. It leaves nothing behind: where it would,
// errNotReadOnly sends it the other way.
func (p *participant) readOnly(ctx context.Context, s *session, w work) (participants.Vote, error) {
	s.notified = false
	b := s.batch(ctx)
	b.exec(s.beginReadOnly)
	b.query(p.sql.Guard, w.name.GID(), w.name.PostgresLock(), w.Cluster)
	b.exec(traceNotifications)
	b.statements(w)
	b.query(hasWritten)
	if !s.serializable {
		b.endPart() // a rollback comes after an error, too
		b.exec("ROLLBACK")
		b.resetSession()
	}
	responses, err := b.send()
	if err != nil {
		return participants.Vote{}, err
	}
	if !s.serializable {
		s.used = !responses[len(responses)-1].isClean()
	}
	afterWork := 3 + len(w.statements)
	switch written := responses[afterWork]; {
	case responses[1].err == nil && !guardAllows(responses[1].rows, w.Branch):
		return participants.Vote{}, errExistsOrFenced
	case triedToWrite(responses), s.notified, written.err == nil && written.rows[0].bool(0):
		return participants.Vote{}, errNotReadOnly
	}
	result, resultErr := b.returned.result()
	if resultErr != nil {
		return participants.No("%v", resultErr), nil
	}
	if vote, err := s.checkResponses(responses[:3], responses[3:afterWork], w.statements); err != nil || vote.Kind != txn.VoteNone {
		return vote, err
	}
	vote := participants.ReadOnly().With(result)
	if !s.serializable {
		return vote, nil
	}
	// A reader that is serializable has seen a consistent state only once it has
	// committed. It has nothing to send and nothing to keep, or it would not be here.
	_, err = s.command(ctx, "COMMIT")
	var pgErr *pgconn.PgError
	switch {
	case errors.As(err, &pgErr) && !endsSession(pgErr):
		return abortVote("the end of the read-only transaction", pgErr), nil
	case err != nil:
		return participants.Vote{}, err
	}
	return vote, nil
}

// writes reports whether the server found a branch writing that looked as if it
// only read.
func triedToWrite(responses []response) bool {
	for _, a := range responses {
		if pgerr.Code(a.err) == readOnlyTransaction {
			return true
		}
	}
	return false
}

// free reports whether the guard's answer lets a branch begin.
func guardAllows(rows []row, b participants.Branch) bool {
	if len(rows) != 1 || !rows[0].bool(0) || rows[0][1] != nil {
		return false
	}
	fence, err := parseFence(rows[0], 4)
	if err != nil {
		return false
	}
	_, err = fence.Admit(b)
	return err == nil && !fence.Expired(b.TxID)
}
