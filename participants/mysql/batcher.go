package mysql

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/marker"
	"github.com/decree-tx/decree/participants/mysql/mysqlerr"
	"github.com/decree-tx/decree/participants/sqldriver"
	"github.com/decree-tx/decree/participants/statements"
)

// This file prepares batches of transactions, and pass.go runs their members. The type batch is unrelated: it is a
// multi-statement query.

var _ interface {
	participants.Batcher
	participants.BatchExplainer
} = (*participant)(nil)

func batches(config []byte) bool {
	c, err := parseConfig(config)
	return err == nil && c.Batches()
}

// Batchable implements [participants.Batcher]. A branch that only reads runs alone, where it takes no locks.
func (p *participant) Batchable(payload []byte) bool {
	return p.sharing.Batchable(payload) && !p.cfg.Every(payload, onlyReads)
}

func onlyReads(st statements.Statement) bool {
	if l := statements.MySQL.Lex(st.SQL); !l.Next().Is("SELECT", "VALUES") {
		return false
	}
	c, _ := compile(st.SQL) // Sharing has rejected an invalid statement.
	return c.reads
}

// RunsAlone implements [participants.BatchExplainer].
func (p *participant) RunsAlone(ctx context.Context) ([]participants.Unbatched, error) {
	s, err := p.branchPool.take(ctx)
	if err != nil {
		return nil, err
	}
	defer p.branchPool.put(s)
	s.used = true
	return p.sharing.RunsAlone("", func(st statements.Statement) (string, error) {
		text, obstacle := readText(st)
		if obstacle != "" {
			return obstacle, nil
		}
		e := newExamination(s, []*sqlText{text})
		if err := e.run(ctx); err != nil {
			return "", err
		}
		return e.obstacle(ctx, text)
	})
}

// RunBatch implements [participants.Batcher].
func (p *participant) RunBatch(ctx context.Context, b participants.Branch, members []participants.Branch, decide func(participants.Pass) bool) error {
	run := func(b participants.Branch, members []participants.Branch, decide func(participants.Pass) bool) (participants.Pass, error) {
		outcome, err := p.runBatch(ctx, b, members, decide)
		return outcome, p.explainRefusal(ctx, b, err)
	}
	return sqldriver.RunBatch(b, members, time.Duration(p.cfg.LockTimeout), decide, run)
}

func (p *participant) runBatch(ctx context.Context, b participants.Branch, members []participants.Branch, decide func(participants.Pass) bool) (outcome participants.Pass, err error) {
	p.share.Touch()
	if err := p.servers.Ready(ctx); err != nil {
		return outcome, err
	}
	name, err := sqldriver.NameOf(b)
	if err != nil {
		return outcome, err
	}
	e, err := p.branches.lock(ctx, name.GID())
	if err != nil {
		return outcome, err
	}
	defer p.branches.unlock(name.GID(), e)
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	p.branches.interruptible(e, cancel)
	if _, err := p.fences.Admit(ctx, b); err != nil {
		return outcome, err
	}
	if err := p.servers.Writable(); err != nil {
		return outcome, err
	}
	w := &work{branch: branch{b, name}} // A batch ends its own lock waits, so it is not tracked for LockWaits.
	if w.engines, err = p.currentEngines(ctx); err != nil {
		return outcome, err
	}
	r := p.newPass(w, members)
	if p.branchPool.full() {
		p.dropEnded(ctx)
	}
	s, err := p.branchPool.takeFor(ctx, b.TxID)
	if err != nil {
		return outcome, err
	}
	outcome, err = r.run(ctx, s)
	if err == nil && outcome.Clean() && decide(outcome) {
		if err = p.prepareBatch(ctx, r); err == nil {
			return outcome, p.keepBatch(ctx, e, r)
		}
	}
	if err != nil || ctx.Err() != nil {
		p.abandon(s, w)
	} else if p.undo(ctx, s, name.XID().String()) {
		r.blameTrusted()
	}
	p.branchPool.put(s)
	return outcome, err
}

// prepareBatch prepares the transaction of a clean pass, together with the members' marker rows. After an error, the
// batch may or may not be prepared.
func (p *participant) prepareBatch(ctx context.Context, r *pass) error {
	s, w := r.s, r.batch
	_, err := p.fences.Admit(ctx, w.Branch)
	if err = cmp.Or(context.Cause(ctx), err, p.servers.Writable()); err != nil {
		return err
	}
	members := make([]marker.Member, len(r.members))
	for i, m := range r.members {
		members[i] = marker.Member{Branch: m.name, Digest: m.Digest}
	}
	p.members.add(members)
	b := batch{session: s}
	running, _ := marker.MySQLPassLocks(w.Cluster, s.database, w.Epoch, "CONNECTION_ID()")
	b.add(nil, fmt.Sprintf("SET SESSION innodb_lock_wait_timeout = %d", s.server.shortestWait)) // for a member that runs alone
	b.add(nil, p.sql.InsertMembers(w.TxID, members))
	if w.suspect { // The insert has cleared the warnings of the last member.
		b.checkNontransactional()
	}
	b.add(nil, "DO RELEASE_LOCK("+running+")")
	b.add(nil, "XA END "+w.name.XID().String())
	b.add(nil, "XA PREPARE "+w.name.XID().String())
	var refusal error
	p.runInterruptibly(ctx, s, w, func(ctx context.Context) { refusal, err = b.send(ctx) })
	switch {
	case suspectsNontransactional(refusal):
		r.blameTrusted()
	case err == nil && !s.current():
		err = errFailedOver // The new primary may not have the batch.
	case err == nil && s.dead:
		err = context.Cause(ctx)
	}
	return cmp.Or(err, refusal)
}

// keepBatch records that a batch is prepared.
func (p *participant) keepBatch(ctx context.Context, e *entry, r *pass) error {
	unreplicated := r.batch.interrupted.Load() && r.s.server.killEndsSemiSync
	p.keep(e, r.s, r.batch.Digest)
	if unreplicated {
		return context.Cause(ctx)
	}
	return nil
}

// blameTrusted makes the statements with "batch": true run alone, because one of them has left a write behind.
func (r *pass) blameTrusted() {
	for _, text := range r.texts {
		if text.trusted {
			r.p.sharing.Examined(r.statements[text], "a write to a non-transactional table in its batch")
		}
	}
}

// explainRefusal finds out why a marker row of a batch was refused. It returns any other error unchanged.
func (p *participant) explainRefusal(ctx context.Context, b participants.Branch, err error) error {
	switch mysqlerr.Number(err) {
	case errNull, errDuplicateKey, errDuplicateXID, mysqlerr.LockWaitTimeout:
	default:
		return err
	}
	stored, err := p.readFence(ctx, b.Cluster)
	if err == nil {
		_, err = p.fences.Learn(b.Cluster, stored).Admit(b)
	}
	return cmp.Or(err, sqldriver.ErrBatchRefused)
}
