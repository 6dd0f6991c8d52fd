package txn_test

// The simulator's clients that name what they ask for by a key (rule R11): several at once, with
// other content now and then, two owners with one key, and again after any answer. And the
// judge of keys: of all runs for one at most one commits, and what was told for good stands.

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

// owners are three, of which the txids of the first two differ in nothing.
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

// order is what is asked for under a key, with what the judge knows of it.
type order struct {
	keyName
	first    []txn.Branch      // the content of the first request
	contents []txn.Fingerprint // that were asked for
	runs     int               // that were begun
	answer   *txn.Transaction  // told for good; nil while there is none
}

// errand is one client's way to the answer of an order.
type errand struct {
	w        *world
	order    *order
	branches []txn.Branch
	timeout  time.Duration
	until    milestone
	tries    int
}

// nextOrder has something asked for under a new key or an old one, and after it the next.
func (w *world) nextOrder() {
	if w.calm {
		return
	}
	w.after(2*think+w.upTo(2*think), w.nextOrder)
	key := fmt.Sprint("k", len(w.orders)+1)
	if n := len(w.orders); n > 0 && w.chance(100) { // somebody else's word for something else
		key = w.orders[w.rng.IntN(n)].key
	}
	o := &order{keyName: keyName{owners[w.rng.IntN(len(owners))], key}}
	if i := slices.IndexFunc(w.orders, func(other *order) bool { return other.keyName == o.keyName }); i >= 0 {
		o = w.orders[i]
	} else {
		w.orders = append(w.orders, o)
	}
	content := w.newBranches()
	if i := slices.IndexFunc(w.orders, func(other *order) bool { return other.key == key }); w.orders[i].first != nil && w.chance(500) {
		content = w.orders[i].first // the same request, perhaps after authentication was turned on or off
	}
	if o.first == nil {
		o.first = content
	}
	for range 1 + w.rng.IntN(3) {
		if w.often(50, 200) {
			content = w.otherContent(content)
		}
		e := &errand{w: w, order: o, branches: content, timeout: 20*time.Millisecond + w.upTo(5*patience), until: untilDecided + milestone(w.rng.IntN(2))}
		w.after(w.upTo(think), e.call)
		if w.chance(300) { // it comes back, perhaps when the answer is forgotten
			w.after(w.late(), e.call)
		}
	}
	if w.chance(100) {
		w.after(w.upTo(think), func() { w.interfereWith(o) })
	}
}

// interfereWith has somebody abort one of an order's runs, or ask for it, who has seen its txid
// in the log or at a participant.
func (w *world) interfereWith(o *order) {
	var seen []txn.TxID
	for _, tx := range w.states {
		if nameOf(tx) == o.keyName {
			seen = append(seen, tx.ID)
		}
	}
	for _, r := range w.resources {
		for _, k := range r.held {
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

// call asks, and again until there is an answer.
func (e *errand) call() {
	w := e.w
	l := w.anyLeader()
	if l == nil {
		w.after(w.upTo(think), e.call)
		return
	}
	e.tries++
	print := txn.ContentFingerprint(false, e.branches)
	if !slices.Contains(e.order.contents, print) {
		e.order.contents = append(e.order.contents, print)
	}
	answered, before := false, e.order.answer
	hear := func(a answer) {
		if answered {
			return
		}
		answered = true
		if a.err == nil && w.chance(20) {
			a = answer{err: errUnknown} // the answer is lost
		}
		e.hear(a, print, before)
	}
	w.after(patience, func() { hear(answer{err: errUnknown}) })
	l.submitKeyed(txn.Stage{Branches: e.branches, Timeout: e.timeout, Owner: e.order.owner, Key: e.order.key}, e.until, hear)
}

// hear takes an answer. before is what had been told for good when the client asked.
func (e *errand) hear(a answer, print txn.Fingerprint, before *txn.Transaction) {
	w, o := e.w, e.order
	switch {
	case errors.Is(a.err, txn.ErrLost):
		w.after(shift, e.call)
		return
	case errors.Is(a.err, txn.ErrKeysLost):
		if e.tries < 30 {
			w.after(shift, e.call)
		}
		return
	case errors.Is(a.err, txn.ErrKeyReused):
		if !slices.ContainsFunc(w.orders, func(other *order) bool {
			return other.overlaps(o.keyName) && slices.ContainsFunc(other.contents, func(p txn.Fingerprint) bool { return p != print })
		}) {
			w.violate("R11: %s was used with one content, and is refused for another", o.key)
		}
		return
	case a.err != nil:
		w.stats.unknown++
		if e.tries < 30 || w.calm {
			w.after(w.upTo(think), e.call)
		}
		return
	}
	w.told(a.tx.ID, a)
	if a.tx.Key() != "" && a.tx.Owner != o.owner { // several such runs may answer the same request
		if !nameOf(a.tx).overlaps(o.keyName) || a.tx.Fingerprint != print {
			w.violate("R11: %s is answered with %s, which has another owner or other content", o.key, w.name(a.tx.ID))
		}
		return
	}
	switch again := a.tx.NextRun(print) == nil; {
	case again != (a.tx.Decision() == txn.Abort && a.tx.Reason.MayRetry()):
		w.violate("R11: %s may be tried again: %t, and the reason of %s says something else: %s", o.key, again, w.name(a.tx.ID), a.tx.Reason)
	case again && before != nil && w.remembers(before):
		w.violate("R11: %s may be tried again, somebody is told, and before that it was %s by %s", o.key, before.Decision(), w.name(before.ID))
	case again:
		if e.tries < 30 || w.calm {
			w.after(w.upTo(think), e.call)
		}
	case a.tx.Fingerprint != print:
		w.violate("R11: %s is answered with %s, which is other content's", o.key, w.name(a.tx.ID))
	case o.answer != nil && o.answer.ID != a.tx.ID && w.remembers(o.answer):
		w.violate("R11: %s is %s by %s, somebody is told, and before that it was %s by %s",
			o.key, a.tx.Decision(), w.name(a.tx.ID), o.answer.Decision(), w.name(o.answer.ID))
	default:
		o.answer = a.tx
		w.stats.orders++
	}
}

// remembers reports whether the log still has a run: once it is forgotten, or lost, its key is a
// new one.
func (w *world) remembers(run *txn.Transaction) bool {
	tx := w.states[run.ID]
	return tx != nil && tx.Key() != ""
}

// mayRun holds that of all runs for one key at most one commits, and that none begins after an
// answer. A key is held for as long as the log has its last run.
func (w *world) mayRun(prev, next *txn.Transaction) {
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
	for _, o := range w.orders {
		if prev == nil && o.keyName == nameOf(next) && o.answer != nil && w.remembers(o.answer) {
			w.violate("R11: %s runs again as %s, and was %s by %s", o.key, w.name(next.ID), o.answer.Decision(), w.name(o.answer.ID))
		}
	}
}

// lastRun is the youngest run of a key that a state has.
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

// submitKeyed is Coordinator.Submit with a key. The client does itself what the server does for
// it: it asks again where the run may be followed by another.
func (l *leader) submitKeyed(s txn.Stage, until milestone, client func(answer)) {
	tell := func(a answer) {
		if a.err == nil && a.tx.AbortedBeforeStaging() {
			a = answer{err: errUnknown}
		}
		client(a)
	}
	if l.over() {
		tell(answer{err: errNotLeader})
		return
	}
	print, begin := txn.ContentFingerprint(false, s.Branches), l.clock()
	runs := l.runsOf(s.Key)
	for _, run := range runs {
		if run.Owner == s.Owner {
			begin = max(begin, run.ID.Time().Add(time.Millisecond))
		}
	}
	switch run, err := l.w.cluster.ResolveKey(s.Owner, print, runs); {
	case errors.Is(err, txn.ErrKeyHeld):
		switch d, known := l.lookup(run.ID); {
		case d != nil:
			d.await(until, tell)
		case l.inDoubt(known):
			tell(answer{err: txn.ErrLost})
		default:
			tell(answer{tx: known, delivered: true})
		}
		return
	case err != nil:
		tell(answer{err: err})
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
		tell(answer{err: err})
		return
	}
	l.w.nameRun(s)
	l.scanKeyed(s)
	l.begin(s).await(until, tell)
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

// nameRun has the story call a run by its key.
func (w *world) nameRun(s txn.Stage) {
	if w.names[s.ID] != "" {
		return // a leader before has begun it, in the same millisecond
	}
	for _, o := range w.orders {
		if o.keyName == (keyName{s.Owner, s.Key}) {
			o.runs++
			w.stats.runs++
			w.names[s.ID] = fmt.Sprintf("%s/%d of %s", o.key, o.runs, cmp.Or(o.owner.String(), "nobody"))
		}
	}
}
