package postgres

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/marker"
	"github.com/decree-tx/decree/participants/postgres/pgerr"
	"github.com/decree-tx/decree/participants/sqldriver"
	"github.com/decree-tx/decree/participants/statements"
)

// This file prepares batches of transactions, and pass.go runs their members. The type batch is unrelated: it is a
// pipeline of statements.

var _ interface {
	participants.Batcher
	participants.BatchExplainer
} = (*participant)(nil)

func batches(config []byte) bool {
	c, err := parseConfig(config)
	return err == nil && c.Batches() && (c.Isolation == "" || c.Isolation == readCommitted)
}

// Batchable implements [participants.Batcher]. It is false until a connection has shown the isolation level.
func (p *participant) Batchable(payload []byte) bool {
	return p.readCommitted.Load() && p.generalObstacle(readCommitted) == "" && p.sharing.Batchable(payload)
}

// generalObstacle returns why no statement can share a transaction at an isolation level, or "".
func (p *participant) generalObstacle(isolation string) string {
	switch timeout := time.Duration(p.deadlockTimeout.Load()); {
	case isolation != readCommitted:
		return "the isolation level " + isolation
	case timeout < minDeadlockTimeout:
		return fmt.Sprintf("the deadlock_timeout of %s, which is below %s", timeout, minDeadlockTimeout)
	}
	return ""
}

// RunsAlone implements [participants.BatchExplainer].
func (p *participant) RunsAlone(ctx context.Context) (alone []participants.Unbatched, err error) {
	err = p.withSession(ctx, func(s *session) error {
		if err := p.readQuietPeriod(ctx, s); err != nil {
			return err
		}
		alone, err = p.sharing.RunsAlone(p.generalObstacle(s.isolation), func(st statements.Statement) (string, error) {
			obstacle, err := s.prove(ctx, st.Name, st, participants.BatchLockTimeout)
			if e := serverError(err); e != nil && !waitedForLock(e) && !s.conn.IsClosed() {
				return "the error " + e.Message, nil
			}
			return obstacle, err
		})
		return err
	})
	return alone, err
}

// RunBatch implements [participants.Batcher].
func (p *participant) RunBatch(ctx context.Context, b participants.Branch, members []participants.Branch, decide func(participants.Pass) bool) error {
	run := func(b participants.Branch, members []participants.Branch, decide func(participants.Pass) bool) (participants.Pass, error) {
		for {
			outcome, err := p.runBatch(ctx, b, members, decide)
			if !errors.Is(err, errQuietPeriodOver) {
				return outcome, err
			}
		}
	}
	return sqldriver.RunBatch(b, members, time.Duration(p.cfg.LockTimeout), decide, run)
}

func (p *participant) runBatch(ctx context.Context, b participants.Branch, branches []participants.Branch, decide func(participants.Pass) bool) (outcome participants.Pass, err error) {
	p.share.Touch()
	if err := p.servers.Ready(ctx); err != nil {
		return outcome, err
	}
	name, err := sqldriver.NameOf(b)
	if err != nil {
		return outcome, err
	}
	var unreported sqldriver.Prepares // A batch ends its own lock waits, so LockWaits must not list them.
	w := work{branch: branch{b, name}, tracked: unreported.Begin(b)}
	names, members := p.parseMembers(branches)

	// A call is not repeated on another connection once its context has ended.
	ctx, stopRetries := context.WithCancel(ctx)
	defer stopRetries()
	err = p.withPrepareTurn(ctx, w, func() error {
		return p.withPrepareSession(ctx, w, func(s *session) error {
			limited, cancel := context.WithCancelCause(ctx)
			defer cancel(nil)
			err := p.interruptibly(limited, s, w, func(running context.Context) (err error) {
				outcome, err = newPass(p, s, w.branch, members, cancel).run(running, limited.Err)
				return err
			})
			if err != nil || !outcome.Clean() {
				return err
			}
			defer stopRetries()
			if !decide(outcome) {
				return nil
			}
			if ctx.Err() != nil {
				return context.Cause(ctx)
			}
			return p.interruptibly(ctx, s, w, func(ctx context.Context) error { return p.prepareBatch(ctx, s, w, names) })
		})
	})
	return outcome, err
}

// parseMembers returns each member's name and statements. A branch that cannot be a member has no statements.
func (p *participant) parseMembers(branches []participants.Branch) ([]marker.Member, [][]statement) {
	names, members := make([]marker.Member, len(branches)), make([][]statement, len(branches))
	for i, b := range branches {
		name, nameErr := sqldriver.NameOf(b)
		parsed, err := p.parse(b.Payload)
		if nameErr == nil && err == nil && !slices.ContainsFunc(parsed, func(st statement) bool { return st.Batch == statements.BatchNever }) {
			for n, st := range parsed {
				parsed[n].key = p.sharing.Key(st.Statement)
			}
			names[i], members[i] = marker.Member{Branch: name, Digest: b.Digest}, parsed
		}
	}
	return names, members
}

// prepareBatch prepares the transaction of a clean pass, together with the members' marker rows. It cannot wait for
// a prepared-transaction slot, because the server has rolled the pass back by then.
func (p *participant) prepareBatch(ctx context.Context, s *session, w work, members []marker.Member) error {
	if err := p.servers.Writable(); err != nil {
		return err
	}
	s.unreplicated = false
	pipe := s.batch(ctx)
	reset := pipe.resetSession()
	pipe.exec(p.batchSQL.InsertMembers, marker.PostgresMemberArgs(w.Cluster, w.Epoch, members)...)
	pipe.execOnce(w.prepareSQL())
	responses, err := sendAll(pipe)
	if pgerr.NoSlot(err) {
		return errNoSlot
	}
	if err != nil {
		return p.explainRefusal(ctx, s, w.branch, err)
	}
	s.used = !responses[reset-1].isClean()
	vote, err := p.voteFromPrepare(ctx, s, w, responses[len(responses)-1].tag.String(), nil)
	if err == nil && vote.Kind != txn.VoteCommit {
		return errors.New(vote.Reason)
	}
	return err
}

// explainRefusal finds out why a marker row of a batch was refused. It returns any other error unchanged.
func (p *participant) explainRefusal(ctx context.Context, s *session, b branch, err error) error {
	if e := serverError(err); e == nil || !marker.PostgresRefused(e.Code, e.TableName) {
		return err
	}
	s.rollback(ctx)
	seen, err := p.readState(ctx, s, b)
	if err != nil {
		return err
	}
	if _, err := seen.fence.Admit(b.Branch); err != nil {
		return err
	}
	return sqldriver.ErrBatchRefused
}

// endEarlierPasses terminates the sessions in which earlier leaders are running batches, once for each epoch. A
// batch is not logged before its decision, so a new leader cannot abort it by name.
func (p *participant) endEarlierPasses(ctx context.Context, s *session, cluster string, epoch uint64) {
	if !p.cfg.Batches() || p.passesEnded.Load() == epoch {
		return
	}
	if err := s.terminate(ctx, p.batchSQL.EndEarlier, marker.PostgresEpochArgs(cluster, epoch)...); err != nil {
		p.log.Warn("failed to end the batches of earlier leaders; they keep their locks until their sessions time out", "error", explainKill(err))
		return
	}
	p.passesEnded.Store(epoch)
}
