package drive_test

// This file has the simulator's clients that use idempotency keys (R11). They send concurrent requests,
// sometimes with different content or owners, and may retry after any answer. The oracle checks that at most
// one run of a key commits, and that a final answer never changes.

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
)

// keyName is a key with its owner.
type keyName struct {
	owner txn.Owner
	key   string
}

func nameOf(tx *txn.Transaction) keyName { return keyName{tx.Owner, tx.Key()} }

// owners has two owners whose txid hashes collide, and the anonymous owner.
var owners = func() []txn.Owner {
	ann, bob := txn.OwnerOf("ann"), txn.OwnerOf("bob")
	for n := 0; txn.KeyedID(ann, "", 0) != txn.KeyedID(bob, "", 0); n++ {
		bob = txn.OwnerOf(fmt.Sprint("bob", n))
	}
	return []txn.Owner{ann, bob, {}}
}()

// overlaps reports whether two callers share a key: they are the same, or one is anonymous.
func (n keyName) overlaps(other keyName) bool {
	return n.key == other.key && !n.owner.Foreign(other.owner)
}

// keyedRequest is the oracle's record of one owner's key.
type keyedRequest struct {
	keyName
	first    []txn.Branch      // the content of the first request
	contents []txn.Fingerprint // every content that was submitted
	runs     int               // how many runs were started
	final    *txn.Transaction  // the final answer that a client received, or nil
}

// keyedClient is a client that retries a keyedRequest until it gets a final answer.
type keyedClient struct {
	w        *world
	request  *keyedRequest
	branches []txn.Branch
	timeout  time.Duration
	until    milestone
	tries    int
}

// nextKeyedRequest starts clients for a new or existing key, and schedules the next request.
func (w *world) nextKeyedRequest() {
	if w.faultsOff {
		return
	}
	w.after(2*thinkTime+w.upTo(2*thinkTime), w.nextKeyedRequest)
	key := fmt.Sprint("k", len(w.keyedRequests)+1)
	if n := len(w.keyedRequests); n > 0 && w.chance(100) { // reuse a key, perhaps with another owner
		key = w.keyedRequests[w.rng.IntN(n)].key
	}
	o := &keyedRequest{keyName: keyName{owners[w.rng.IntN(len(owners))], key}}
	if i := slices.IndexFunc(w.keyedRequests, func(other *keyedRequest) bool { return other.keyName == o.keyName }); i >= 0 {
		o = w.keyedRequests[i]
	} else {
		w.keyedRequests = append(w.keyedRequests, o)
	}
	content := w.newBranches()
	if i := slices.IndexFunc(w.keyedRequests, func(other *keyedRequest) bool { return other.key == key }); w.keyedRequests[i].first != nil && w.chance(500) {
		content = w.keyedRequests[i].first // the same request, perhaps after authentication was turned on or off
	}
	if o.first == nil {
		o.first = content
	}
	for range 1 + w.rng.IntN(3) {
		if w.chanceEither(50, 200) {
			content = w.otherContent(content)
		}
		e := &keyedClient{w: w, request: o, branches: content, timeout: 20*time.Millisecond + w.upTo(5*requestTimeout), until: untilDecided + milestone(w.rng.IntN(2))}
		w.after(w.upTo(thinkTime), e.call)
		if w.chance(300) { // a late retry, perhaps after the answer has expired
			w.after(w.longDelay(), e.call)
		}
	}
	if w.chance(100) {
		w.after(w.upTo(thinkTime), func() { w.interfereWith(o) })
	}
}

// interfereWith aborts or queries a run of the key, using a txid from the log or from a participant.
func (w *world) interfereWith(o *keyedRequest) {
	var seen []txn.TxID
	for _, tx := range w.states {
		if nameOf(tx) == o.keyName {
			seen = append(seen, tx.ID)
		}
	}
	for _, r := range w.resources {
		for _, k := range r.prepared {
			if txn.KeyedID(o.owner, o.key, k.txid.Time()) == k.txid {
				seen = append(seen, k.txid)
			}
		}
	}
	if len(seen) == 0 {
		return
	}
	slices.SortFunc(seen, func(a, b txn.TxID) int { return slices.Compare(a[:], b[:]) })
	id := seen[w.rng.IntN(len(seen))]
	if w.rng.IntN(2) == 0 {
		w.interfere(id, (*leader).abort)
	} else {
		w.interfere(id, (*leader).inquire)
	}
}

// call sends the request. The answer schedules a retry if one is needed.
func (e *keyedClient) call() {
	w := e.w
	l := w.anyLeader()
	if l == nil {
		w.after(w.upTo(thinkTime), e.call)
		return
	}
	e.tries++
	fingerprint := txn.ContentFingerprint(false, e.branches)
	if !slices.Contains(e.request.contents, fingerprint) {
		e.request.contents = append(e.request.contents, fingerprint)
	}
	answered, before := false, e.request.final
	onAnswer := func(a answer) {
		if answered {
			return
		}
		answered = true
		if a.err == nil && w.chance(20) {
			a = answer{err: errUnknown} // the answer is lost
		}
		e.onAnswer(a, fingerprint, before)
	}
	w.after(requestTimeout, func() { onAnswer(answer{err: errUnknown}) })
	l.submitKeyed(txn.Stage{Branches: e.branches, Timeout: e.timeout, Owner: e.request.owner, Key: e.request.key}, e.until, onAnswer)
}

// onAnswer checks an answer. before is the key's final answer at the time of the request, if it had one.
func (e *keyedClient) onAnswer(a answer, fingerprint txn.Fingerprint, before *txn.Transaction) {
	w, o := e.w, e.request
	switch {
	case errors.Is(a.err, txn.ErrLost):
		w.after(operatorInterval, e.call)
		return
	case errors.Is(a.err, txn.ErrKeysLost):
		if e.tries < 30 {
			w.after(operatorInterval, e.call)
		}
		return
	case errors.Is(a.err, txn.ErrKeyReused):
		if !slices.ContainsFunc(w.keyedRequests, func(other *keyedRequest) bool {
			return other.overlaps(o.keyName) && slices.ContainsFunc(other.contents, func(p txn.Fingerprint) bool { return p != fingerprint })
		}) {
			w.violate("R11: %s was used with one content, and is refused for another", o.key)
		}
		return
	case a.err != nil:
		w.stats.unknown++
		if e.tries < 30 || w.faultsOff {
			w.after(w.upTo(thinkTime), e.call)
		}
		return
	}
	w.checkAnswer(a.tx.ID, a)
	if a.tx.Key() != "" && a.tx.Owner != o.owner { // several such runs may answer the same request
		if !nameOf(a.tx).overlaps(o.keyName) || a.tx.Fingerprint != fingerprint {
			w.violate("R11: %s is answered with %s, which has another owner or other content", o.key, w.name(a.tx.ID))
		}
		return
	}
	switch again := a.tx.NextRun(fingerprint) == nil; {
	case again != (a.tx.Decision() == txn.Abort && a.tx.Reason.MayRetry()):
		w.violate("R11: %s may be tried again: %t, and the reason of %s says something else: %s", o.key, again, w.name(a.tx.ID), a.tx.Reason)
	case again && before != nil && w.remembers(before):
		w.violate("R11: %s is reported as retryable, but earlier it was %s by %s", o.key, before.Decision(), w.name(before.ID))
	case again:
		if e.tries < 30 || w.faultsOff {
			w.after(w.upTo(thinkTime), e.call)
		}
	case a.tx.Fingerprint != fingerprint:
		w.violate("R11: %s is answered with %s, which has other content", o.key, w.name(a.tx.ID))
	case o.final != nil && o.final.ID != a.tx.ID && w.remembers(o.final):
		w.violate("R11: %s is reported as %s by %s, but earlier it was %s by %s",
			o.key, a.tx.Decision(), w.name(a.tx.ID), o.final.Decision(), w.name(o.final.ID))
	default:
		o.final = a.tx
		w.stats.finalAnswers++
	}
}

// remembers reports whether the log still has a run. Once the run has expired or been lost, its key counts as
// new.
func (w *world) remembers(run *txn.Transaction) bool {
	tx := w.states[run.ID]
	return tx != nil && tx.Key() != ""
}

// checkKey checks that at most one run of a key commits, and that none starts after a final answer, for as long
// as the log has the earlier run.
func (w *world) checkKey(prev, next *txn.Transaction) {
	if next.Key() == "" || prev != nil && prev.Decision() == next.Decision() {
		return
	}
	if prev == nil && w.cluster.KeysLost() {
		w.violate("R15: %s starts as %s while keys are lost", next.Key(), w.name(next.ID))
	}
	for _, tx := range w.states {
		same := nameOf(tx) == nameOf(next) || nameOf(tx).overlaps(nameOf(next)) && tx.Fingerprint == next.Fingerprint
		if tx.Decision() == txn.Commit && next.Decision() == txn.Commit && tx.ID != next.ID && same {
			w.violate("R11: %s commits twice, as %s and as %s", next.Key(), w.name(tx.ID), w.name(next.ID))
		}
	}
	for _, o := range w.keyedRequests {
		if prev == nil && o.keyName == nameOf(next) && o.final != nil && w.remembers(o.final) {
			w.violate("R11: %s runs again as %s, and was %s by %s", o.key, w.name(next.ID), o.final.Decision(), w.name(o.final.ID))
		}
	}
}

// lastRun returns the latest run of a key in states.
func lastRun(states map[txn.TxID]*txn.Transaction, name keyName) (last *txn.Transaction) {
	if name.key == "" {
		return nil
	}
	for _, tx := range states {
		if nameOf(tx) == name && (last == nil || last.ID.Time() < tx.ID.Time()) {
			last = tx
		}
	}
	return last
}

// submitKeyed models Coordinator.Submit with a key. The server reruns a transient abort, but here the client
// does.
func (l *leader) submitKeyed(s txn.Stage, until milestone, client func(answer)) {
	respond := func(a answer) {
		if a.err == nil && a.tx.AbortedBeforeStaging() {
			a = answer{err: errUnknown}
		}
		client(a)
	}
	if l.over() {
		respond(answer{err: errNotLeader})
		return
	}
	fingerprint, begin := txn.ContentFingerprint(false, s.Branches), l.clock()
	runs := l.runsOf(s.Key)
	for _, run := range runs {
		if run.Owner == s.Owner {
			begin = max(begin, run.ID.Time().Add(time.Millisecond))
		}
	}
	switch run, err := l.w.cluster.ResolveKey(s.Owner, fingerprint, runs); {
	case errors.Is(err, txn.ErrKeyHeld):
		switch d, known := l.lookup(run.ID); {
		case d != nil:
			d.await(until, respond)
		case l.inDoubt(known):
			respond(answer{err: txn.ErrLost})
		default:
			respond(answer{tx: known, delivered: true})
		}
		return
	case err != nil:
		respond(answer{err: err})
		return
	}
	s.ID = txn.KeyedID(s.Owner, s.Key, begin)
	for l.view(s.ID) != nil || l.find(s.ID) != nil {
		begin = begin.Add(time.Millisecond)
		s.ID = txn.KeyedID(s.Owner, s.Key, begin)
	}
	c := l.w.cluster
	c.Now = max(c.Now, l.clock())
	if err := c.CheckID(s.ID); err != nil {
		respond(answer{err: err})
		return
	}
	if earlier, ok := l.w.runContents[s.ID]; ok && earlier != fingerprint { // Another leader started the key in the same millisecond.
		l.w.reusedTxids[s.ID] = true
	}
	l.w.runContents[s.ID] = fingerprint
	l.w.nameRun(s)
	l.scanKeyed(s)
	l.begin(s).await(until, respond)
}

// runsOf returns each owner's latest applied run of a key, and the runs that the leader drives.
func (l *leader) runsOf(key string) (runs []*txn.Transaction) {
	states := l.states
	if states == nil {
		states = l.w.states
	}
	for _, owner := range owners {
		if last := lastRun(states, keyName{owner, key}); last != nil {
			runs = append(runs, last)
		}
	}
	hash := txn.KeyedID(txn.Owner{}, key, 0).KeyHash()
	for _, d := range l.drives {
		if d.id.KeyHash() == hash {
			runs = append(runs, d.Run())
		}
	}
	return runs
}

// nameRun names a run after its key in the trace.
func (w *world) nameRun(s txn.Stage) {
	if w.names[s.ID] != "" {
		return // an earlier leader started it in the same millisecond
	}
	for _, o := range w.keyedRequests {
		if o.keyName == (keyName{s.Owner, s.Key}) {
			o.runs++
			w.stats.runs++
			w.names[s.ID] = fmt.Sprintf("%s/%d of %s", o.key, o.runs, cmp.Or(o.owner.String(), "anonymous"))
		}
	}
}
