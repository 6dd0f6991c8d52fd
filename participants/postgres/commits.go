package postgres

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/marker"
	"github.com/decree-tx/decree/participants/sqldriver"
)

var _ participants.CommitChecker = (*participant)(nil)

// CheckCommits implements [participants.CommitChecker].
func (p *participant) CheckCommits(ctx context.Context, branches []participants.Branch) ([]participants.Status, error) {
	return sqldriver.CheckCommits(p.servers, branches, func(names []marker.Branch, statuses []participants.Status) error {
		return p.withSession(ctx, func(s *session) error {
			err := p.readStatuses(ctx, s, branches, names, statuses)
			if err == nil && slices.Contains(statuses, participants.StatusAborted) {
				p.fences.Reset() // the fence may have been lost too
				if err = p.checkRestored(ctx, s); err == nil {
					p.servers.RestoreMark(ctx, marks{s, p})
				}
			}
			return err
		})
	})
}

func (p *participant) readStatuses(ctx context.Context, s *session, branches []participants.Branch, names []marker.Branch, statuses []participants.Status) error {
	seen, err := p.readEvidence(ctx, s, names)
	for i := 0; err == nil && i < len(names); i++ {
		statuses[i], err = p.commitStatus(ctx, s, seen, branch{branches[i], names[i]})
	}
	return err
}

var errRestoring = errors.New("decree_branch has no primary key: finish restoring the database, including its indexes")

// checkRestored fails while a dump is being loaded, because a missing row may still arrive. A dump creates
// the primary key after all data.
func (p *participant) checkRestored(ctx context.Context, s *session) error {
	a, err := s.query(ctx, `SELECT 1 FROM pg_index WHERE indisprimary AND indrelid = format('%I.decree_branch', $1::text)::regclass`, p.cfg.Schema)
	if err == nil && len(a.rows) == 0 {
		return errRestoring
	}
	return err
}

// evidence is what the database records about a batch of branches.
type evidence struct {
	prepared map[string]bool   // by gid
	states   map[string]string // of marker rows and notes, by key
	complete txn.Time          // rows of transactions before this time may have been deleted
}

// readEvidence reads three snapshots, in a sequence that cannot miss a commit. A branch's row becomes visible
// before the branch leaves pg_prepared_xacts, so the rows are read after that view. A row is deleted only after
// the horizon that allows it was stored, so the horizon is read last.
func (p *participant) readEvidence(ctx context.Context, s *session, branches []marker.Branch) (evidence, error) {
	keys := make([]string, 0, 2*len(branches))
	for _, b := range branches {
		keys = append(keys, b.GID())
	}
	// Almost always every commit is there, and the rows alone prove that.
	batch := s.batch(ctx)
	p.queryStates(batch, keys)
	responses, err := sendAll(batch)
	if err != nil {
		return evidence{}, err
	}
	seen := evidence{prepared: map[string]bool{}, states: statesOf(responses[1])}
	if !slices.ContainsFunc(keys, func(key string) bool { return seen.states[key] != marker.Prepared }) {
		return seen, nil
	}
	for _, b := range branches {
		keys = append(keys, b.PostgresNoteKey())
	}
	batch = s.batch(ctx)
	batch.query(preparedHere)
	batch.endPart()
	p.queryStates(batch, keys)
	batch.endPart()
	batch.query(p.sql.Look, marker.RestoredKey, branches[0].Cluster)
	if responses, err = sendAll(batch); err != nil {
		return evidence{}, err
	}
	for _, r := range responses[0].rows {
		seen.prepared[r.text(0)] = true
	}
	seen.states = statesOf(responses[2])
	seen.complete, err = retainedSince(responses[3].rows[0])
	return seen, err
}

// retainedSince returns the time before which rows may have been deleted, from a Look for [marker.RestoredKey].
func retainedSince(look row) (txn.Time, error) {
	restored, err := look.number(2)
	if err != nil {
		return 0, err
	}
	fence, err := parseFence(look, 3)
	return max(fence.Horizon, txn.Time(restored)), err
}

// queryStates adds two statements to a batch. The first keeps the server from caching a plan that reads the whole
// table, which it may choose while the table is small.
func (p *participant) queryStates(b *batch, keys []string) {
	b.exec(`SELECT set_config('enable_seqscan', 'off', true)`)
	b.query(p.sql.States, `{"`+strings.Join(keys, `","`)+`"}`)
}

func statesOf(a response) map[string]string {
	states := make(map[string]string, len(a.rows))
	for _, r := range a.rows {
		states[r.text(0)] = r.text(1)
	}
	return states
}

func (p *participant) commitStatus(ctx context.Context, s *session, seen evidence, b branch) (participants.Status, error) {
	switch gid := b.name.GID(); {
	case seen.states[gid] == marker.Prepared:
		return participants.StatusCommitted, nil
	case seen.prepared[gid]:
		return participants.StatusPrepared, nil
	case seen.states[b.name.PostgresNoteKey()] != "":
		a, err := s.query(ctx, p.sql.NotedStatus, b.name.PostgresNoteKey())
		if err != nil || len(a.rows) == 0 {
			return participants.StatusUnknown, err
		}
		switch a.rows[0].text(0) {
		case "committed":
			return participants.StatusCommitted, nil
		case "aborted":
			return participants.StatusAborted, nil
		}
		return participants.StatusUnknown, nil
	case b.TxID.Time() < max(seen.complete, b.Horizon):
		return participants.StatusUnknown, nil
	}
	// A note precedes its branch's commit in the WAL, so a server without the note lacks the commit too.
	return participants.StatusAborted, nil
}
