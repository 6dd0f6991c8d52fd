package drive_test

// The simulator's clients run one-shot and interactive transactions. Some txids are submitted by two clients at
// once, with the same or different content, and some are aborted or queried by a third. After an unknown
// outcome, a client retries with the same txid.

import (
	"encoding/binary"
	"errors"
	"fmt"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// txClient is a client that runs one transaction.
type txClient struct {
	w        *world
	id       txn.TxID
	branches []txn.Branch
	timeout  time.Duration
	until    milestone
	// The progress of an interactive transaction. The application prepares an external branch after enlisting
	// it.
	interactive bool
	begun       bool
	enlisted    int
	tries       int
}

// nextTxClient starts a transaction and schedules the next one.
func (w *world) nextTxClient() {
	if w.faultsOff {
		return
	}
	w.stats.transactions++
	p := w.newTxClient()
	w.txClients = append(w.txClients, p)
	w.after(0, p.call)
	w.after(thinkTime+w.upTo(thinkTime), w.nextTxClient)
	if w.chanceEither(100, 400) { // a second client with the same txid, and perhaps other content
		twin := *p
		if twin.interactive = false; w.chanceEither(300, 700) || p.interactive {
			twin.branches = w.otherContent(p.branches)
			w.reusedTxids[p.id] = true
		}
		w.txClients = append(w.txClients, &twin)
		w.after(w.upTo(thinkTime), twin.call)
	}
	if w.chance(80) {
		w.after(w.upTo(thinkTime), func() { w.interfere(p.id, (*leader).abort) })
	}
	if w.chance(80) {
		w.after(w.upTo(2*thinkTime), func() { w.interfere(p.id, (*leader).inquire) })
	}
	if w.manualEnds && w.chance(200) {
		r := w.resources[w.rng.IntN(resources)]
		w.after(w.upTo(2*thinkTime), r.endManually)
	}
}

func (w *world) newTxClient() *txClient {
	n := w.stats.transactions
	made := w.now
	if w.hasRestores { // the client's clock is ahead, within the skew that a restore allows
		made = made.Add(time.Duration(w.rng.Int64N(int64(restoreSkew))))
	}
	id := idAt(made, uint64(n))
	w.names[id] = fmt.Sprint("t", n)
	p := &txClient{
		w: w, id: id, branches: w.newBranches(), interactive: w.chance(200),
		timeout: 20*time.Millisecond + w.upTo(5*requestTimeout), until: untilDecided + milestone(w.rng.IntN(2)),
	}
	for i := range p.branches {
		p.branches[i].External = p.interactive && w.chance(400)
	}
	return p
}

func (w *world) newBranches() []txn.Branch {
	var list []txn.Branch
	chosen := w.rng.Perm(resources)[:1+w.rng.IntN(resources)]
	if w.hasBatches && w.chance(800) { // Only submissions with the same participants share a batch.
		chosen = w.rng.Perm(2)
	}
	for _, i := range chosen {
		list = append(list, txn.NewBranch(w.resources[i].name, []byte{byte(w.rng.IntN(256))}))
	}
	return list
}

// otherContent returns different content, for the same participants or for random ones.
func (w *world) otherContent(than []txn.Branch) []txn.Branch {
	if w.chance(500) {
		return w.newBranches()
	}
	var list []txn.Branch
	for _, b := range than {
		list = append(list, txn.NewBranch(b.Participant, []byte{byte(w.rng.IntN(256)), 1}))
	}
	return list
}

// idAt returns the txid with timestamp at and sequence number n.
func idAt(at txn.Time, n uint64) (id txn.TxID) {
	binary.BigEndian.PutUint64(id[:8], uint64(at/1e6)<<16|0x7000)
	binary.BigEndian.PutUint64(id[8:], 1<<63|n)
	return id
}

// anyLeader returns the node that a client believes to be the leader, which is sometimes a deposed one.
func (w *world) anyLeader() *leader {
	if n := len(w.deposed); n > 0 && w.chance(200) {
		return w.deposed[w.rng.IntN(n)]
	}
	return w.leader
}

// call sends the client's next request. The answer schedules the one after it.
func (p *txClient) call() {
	w := p.w
	l := w.anyLeader()
	if l == nil {
		w.after(w.upTo(thinkTime), p.call)
		return
	}
	p.tries++
	settled := false
	onAnswer := func(a answer) {
		if settled {
			return
		}
		settled = true
		if a.err == nil && w.chance(20) {
			a = answer{err: errUnknown} // the answer is lost
		}
		p.onAnswer(a)
	}
	w.after(requestTimeout, func() { onAnswer(answer{err: errUnknown}) })
	switch {
	case !p.interactive:
		l.submit(txn.Stage{ID: p.id, Branches: p.branches, Timeout: p.timeout}, p.until, onAnswer)
	case !p.begun:
		l.submit(txn.Stage{ID: p.id, Interactive: true, Timeout: p.timeout}, untilStaged, onAnswer)
	case p.enlisted < len(p.branches):
		l.enlist(p.id, p.branches[p.enlisted], onAnswer)
	default:
		l.seal(p.id, p.votes(), p.until, onAnswer)
	}
}

// onAnswer moves on after a definite answer, and retries after an indefinite one.
func (p *txClient) onAnswer(a answer) {
	w := p.w
	switch {
	case errors.Is(a.err, txn.ErrLost): // an operator has to decide
		w.after(operatorInterval, p.call)
		return
	case errors.Is(a.err, errUnknown) || errors.Is(a.err, errNotLeader):
		w.stats.unknown++
		if p.tries < 30 || w.faultsOff {
			w.after(w.upTo(thinkTime), p.call)
		}
		return
	case a.err != nil:
		w.logf("%s: its client receives: %v", w.name(p.id), a.err)
		return
	case p.interactive && !a.tx.State.Decided():
		p.nextStep(a.tx)
		return
	}
	w.checkAnswer(p.id, a)
}

// nextStep advances an interactive transaction after its previous step was replicated.
func (p *txClient) nextStep(tx *txn.Transaction) {
	if !p.begun {
		p.begun = true
	} else if p.enlisted < len(p.branches) {
		b := p.branches[p.enlisted]
		p.enlisted++
		if n := tx.Branch(b.Participant); n != 0 && b.External {
			p.prepareExternal(n, b)
		}
	}
	p.w.after(p.w.latency(), p.call)
}

// prepareExternal models an application that prepares its own branch with the branch library.
func (p *txClient) prepareExternal(number int, b txn.Branch) {
	r := p.w.resource(b.Participant)
	k := branchID{p.id, number}
	if _, known := r.records[k].Prepare(r.fence, participants.Branch{TxID: p.id, Digest: b.Digest}); !known {
		r.run(k, participants.Branch{Digest: b.Digest})
		p.w.logf("%s: the application has prepared branch=%d of %s itself", r.name, number, p.w.name(p.id))
	}
}

// votes returns the external branches' votes: yes if the application's content is still prepared.
func (p *txClient) votes() []txn.BranchVote {
	tx := p.w.states[p.id]
	if tx == nil {
		return nil
	}
	var votes []txn.BranchVote
	for i, b := range tx.Branches {
		if !b.External {
			continue
		}
		v := txn.BranchVote{Branch: i + 1, Vote: txn.VoteAbort}
		r, k := p.w.resource(b.Participant), branchID{p.id, i + 1}
		if record := r.records[k]; record.Status == participants.StatusPrepared && record.Digest == b.Digest {
			v.Vote, v.Result = txn.VoteCommit, []byte(record.Result)
		}
		votes = append(votes, v)
	}
	return votes
}

// interfere makes another client abort a transaction or query its outcome.
func (w *world) interfere(id txn.TxID, how func(*leader, txn.TxID, func(answer))) {
	if l := w.anyLeader(); l != nil {
		how(l, id, func(a answer) {
			if a.err == nil && a.tx.State.Decided() {
				w.checkAnswer(id, a)
			}
		})
	}
}

// checkAnswer checks that a client's answer matches the log and all earlier answers (R1, R2, R5). If it reports
// delivery, every branch must have applied the decision or be reported as damaged.
func (w *world) checkAnswer(id txn.TxID, a answer) {
	w.stats.answers++
	tx := w.last[id]
	w.logf("%s: a client receives %s, delivered %t", w.name(id), a.tx.Decision(), a.delivered)
	if tx == nil || tx.Decision() != a.tx.Decision() || a.tx.Decision() == txn.Undecided {
		w.violate("R2: for %s a client received %s, but the log says %s", w.name(id), a.tx.Decision(), stateOf(tx))
	}
	if before := w.reported[id]; before != txn.Undecided && before != a.tx.Decision() {
		w.violate("R15: for %s a client received %s, but an earlier answer was %s", w.name(id), a.tx.Decision(), before)
	}
	w.reported[id] = a.tx.Decision()
	if batch, ok := a.tx.Batch(); ok {
		w.reported[batch] = txn.Commit
	}
	if !a.delivered {
		return
	}
	for i := range a.tx.Branches {
		w.checkBranch(a.tx, i+1)
	}
}

// submit models Coordinator.Submit and Begin.
func (l *leader) submit(s txn.Stage, until milestone, respond func(answer)) {
	fingerprint := txn.ContentFingerprint(s.Interactive, s.Branches)
	d, known := l.lookup(s.ID)
	switch {
	case l.over():
		respond(answer{err: errNotLeader})
	case l.inDoubt(known):
		respond(answer{err: txn.ErrLost})
	case d != nil && !d.MatchesContent(fingerprint), known != nil && !known.Tombstone() && known.Fingerprint != fingerprint:
		respond(answer{err: errMismatch})
	case d != nil:
		d.await(until, respond)
	case known != nil:
		respond(answer{tx: known, delivered: known.State.Finished()})
	default:
		c := l.w.cluster
		c.Now = max(c.Now, l.clock())
		if err := c.CheckID(s.ID); err != nil {
			respond(answer{err: err})
			return
		}
		l.begin(s).await(until, respond)
	}
}

// enlist models Coordinator.Enlist.
func (l *leader) enlist(id txn.TxID, b txn.Branch, respond func(answer)) {
	l.whenStaged(id, respond, func(*txDrive, *txn.Transaction) {
		l.request(txn.Enlist{ID: id, Branch: b}, respond)
	})
}

// seal models Coordinator.Commit.
func (l *leader) seal(id txn.TxID, votes []txn.BranchVote, until milestone, respond func(answer)) {
	l.whenStaged(id, respond, func(d *txDrive, tx *txn.Transaction) {
		if tx.State != txn.Active {
			d.await(until, respond)
			return
		}
		l.request(d.WithCommit(txn.Prepare{ID: id, Votes: votes}), func(a answer) {
			switch d := l.find(id); {
			case a.err != nil:
				respond(a)
			case d != nil:
				d.await(until, respond)
			default:
				respond(answer{tx: a.tx, delivered: a.tx.State.Finished()})
			}
		})
	})
}

// whenStaged calls then once the transaction is staged. If it has no drive, whenStaged responds directly.
func (l *leader) whenStaged(id txn.TxID, respond func(answer), then func(*txDrive, *txn.Transaction)) {
	d, known := l.lookup(id)
	switch {
	case l.over():
		respond(answer{err: errNotLeader})
	case l.inDoubt(known), d == nil && known == nil && l.w.cluster.Lost(id):
		respond(answer{err: txn.ErrLost})
	case d != nil:
		d.await(untilStaged, func(a answer) {
			if a.err != nil {
				respond(a)
				return
			}
			then(d, a.tx)
		})
	case known != nil:
		respond(answer{tx: known, delivered: true})
	default:
		respond(answer{err: txn.ErrUnknown})
	}
}

// request proposes a caller's command and responds with its result, or with an unknown outcome if the leader
// stops first.
func (l *leader) request(c txn.Command, respond func(answer)) {
	l.inquiries = append(l.inquiries, func() { respond(answer{err: errUnknown}) })
	l.command(c, func(tx *txn.Transaction, err error) {
		respond(answer{tx: tx, err: err, delivered: err == nil && tx.State.Finished()})
	})
}

// abort models Coordinator.Abort.
func (l *leader) abort(id txn.TxID, respond func(answer)) {
	why := txn.Reason{Code: txn.ReasonClient}
	d, known := l.lookup(id)
	switch {
	case l.over(), l.inDoubt(known):
	case d != nil:
		l.execute(d, d.RequestAbort(why), nil)
		d.await(untilDecided, respond)
	case known != nil:
		respond(answer{tx: known, delivered: true})
	default:
		l.request(txn.Decide{ID: id, Decision: txn.Abort, Reason: why}, respond)
	}
}

// inquire models Coordinator.Inquire.
func (l *leader) inquire(id txn.TxID, respond func(answer)) {
	l.barrier(func() {
		switch d, known := l.lookup(id); {
		case l.inDoubt(known):
		case known != nil:
			respond(answer{tx: known, delivered: true})
		case d != nil:
			d.await(untilStaged, respond)
		default:
			l.request(txn.Presume{ID: id}, respond)
		}
	})
}
