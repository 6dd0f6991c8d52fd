package postgres

import (
	"context"
	"errors"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/postgres/pgerr"
)

// A branch is read-only if it has no effects, whatever its SQL looks like. A read-only transaction rejects most
// writes. These queries detect the rest: a write assigns a transaction ID (large objects can be written before
// PostgreSQL 16), and trace_notify makes the server report each NOTIFY. A function can also catch the refusal of its
// write. That rolls back a subtransaction, which the server reports at the level debug5.
const (
	traceNotifications = `SELECT set_config('trace_notify', 'on', true), set_config('client_min_messages', 'debug5', true)`
	hasWritten         = `SELECT txid_current_if_assigned() IS NOT NULL`
)

// readOnly runs a branch in a read-only transaction. If the branch turns out to have effects, they are rolled
// back and it returns errNotReadOnly, so that the caller prepares it normally.
func (p *participant) readOnly(ctx context.Context, s *session, w work) (participants.Vote, error) {
	s.notified, s.caughtError = false, false
	b := s.batch(ctx)
	b.exec(s.beginReadOnly)
	b.query(p.sql.Guard, w.name.GID(), w.name.PostgresLock(), w.Cluster)
	b.exec(traceNotifications)
	b.statements(w)
	b.query(hasWritten)
	if !s.serializable {
		b.endPart() // so that ROLLBACK runs even after an error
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
	case triedToWrite(responses), s.notified, s.caughtError, written.err == nil && written.rows[0].bool(0):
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
	// A serializable transaction's reads are valid only if it commits. Committing is safe, because the checks
	// above found no writes or notifications.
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

// triedToWrite reports whether the server rejected a statement because the transaction is read-only.
func triedToWrite(responses []response) bool {
	for _, a := range responses {
		if pgerr.Code(a.err) == readOnlyTransaction {
			return true
		}
	}
	return false
}

// guardAllows reports whether a read-only branch may run: it is not locked, it has no row, and the fence admits
// it.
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
