package postgres

import (
	"context"
	"encoding/json"
	"fmt"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/postgres/pgerr"
	"github.com/decree-tx/decree/participants/sqldriver"
)

// This file validates the reads of a prepared branch with a witness, which is a SERIALIZABLE transaction that tries
// to read the branch's marker row and is then rolled back.
//
// The server records a read/write conflict from the witness to the branch, because the witness cannot see that
// row. If the branch has such a conflict to a transaction that has prepared or committed, the three form a
// dangerous structure. The server cannot cancel a prepared transaction, so it cancels the witness.
//
// The server forgets conflicts in a restart or failover, and then assumes that every prepared transaction has
// one. DESIGN.md has the full argument.

var _ participants.Validator = (*participant)(nil)

const (
	// The server overlooks some conflicts of a transaction that is declared READ ONLY.
	beginWitness = `BEGIN ISOLATION LEVEL SERIALIZABLE READ WRITE`
	// A sequential scan would read the rows of other branches too, and fail because of their conflicts.
	useIndex = `SET LOCAL enable_seqscan = off`
)

func serializable(config []byte) bool {
	c, err := parseConfig(config)
	return err == nil && c.Serializable
}

// level implements [participants.Traits.Level]. Older nodes reject the setting even if it is false.
func level(config []byte) (int, string) {
	const levelSerializable = 20 // fsm.LevelSerializable
	var c struct{ Serializable json.RawMessage }
	if json.Unmarshal(config, &c) == nil && c.Serializable != nil {
		return levelSerializable, `"serializable"`
	}
	return 0, ""
}

// Validate implements [participants.Validator]. It takes one round trip, and does not write or wait for row locks.
func (p *participant) Validate(ctx context.Context, b participants.Branch) (vote participants.Vote, err error) {
	if err := p.servers.Paused(); err != nil {
		return participants.Vote{}, err
	}
	name, err := sqldriver.NameOf(b)
	if err == nil {
		err = p.withSession(ctx, func(s *session) (err error) {
			vote, err = p.witness(ctx, s, branch{b, name})
			return err
		})
	}
	if err != nil {
		return participants.Vote{}, fmt.Errorf("validate the branch's reads: %w", err)
	}
	return vote, nil
}

func (p *participant) witness(ctx context.Context, s *session, b branch) (participants.Vote, error) {
	defer s.rollback(ctx) // an error skips the ROLLBACK in the batch
	batch := s.batch(ctx)
	batch.exec(beginWitness)
	batch.exec(useIndex)
	batch.query(p.sql.Witness, b.name.GID(), b.name.PostgresLock())
	batch.exec("ROLLBACK") // after a commit, the server would keep the witness's predicate locks
	responses, err := sendAll(batch)
	switch {
	case pgerr.Code(err) == pgerr.SerializationFailure:
		return participants.Conflict("could not serialize access: a concurrent transaction has changed data that this one read," +
			" or the database has restarted (SQLSTATE " + pgerr.SerializationFailure + ")"), nil
	case err != nil:
		return participants.Vote{}, err
	case responses[2].rows[0].bool(0):
		return participants.No("the branch ended before it was validated"), nil
	case !responses[2].rows[0].bool(1):
		// This is retryable because a library may have used statements that it cached before the setting changed.
		return participants.Conflict("the participant is serializable, so each branch must be prepared, at the isolation level" +
			" serializable and with the statements that decree currently provides"), nil
	}
	return participants.Yes(), nil
}
