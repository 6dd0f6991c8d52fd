package sim

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// This file is the storage engine of a database with account balances. Like PostgreSQL, it has row locks, prepared
// transactions and a write-ahead log. A branch's marker row is written, and locked, inside its transaction.

const (
	accounts       = 3
	openingBalance = 10
)

// posting is the payload of a branch. It fails if it would overdraw the account, and returns the new balance.
type posting struct{ transfer, account, amount int }

func (p posting) payload() []byte { return fmt.Append(nil, p.transfer, p.account, p.amount) }

func parsePosting(payload []byte) (p posting) {
	if _, err := fmt.Sscan(string(payload), &p.transfer, &p.account, &p.amount); err != nil {
		panic(fmt.Sprintf("a participant received the payload %q, which no client sent: %v", payload, err))
	}
	return p
}

// marker is the key of a marker row.
type marker struct {
	txid   txn.TxID
	number int
}

func markerOf(b participants.Branch) marker { return marker{b.TxID, b.Number} }

// update is a posting that has run.
type update struct {
	marker
	posting
	balance int
}

// session is a database transaction. The markers of its updates differ from its own only in a batch.
type session struct {
	marker
	updates []update
	crashes int // ledger.crashes when it began
}

func (s *session) markers() []marker {
	all := []marker{s.marker}
	for _, u := range s.updates {
		all = append(all, u.marker)
	}
	return all
}

// walRecord says that a session was prepared, committed or aborted.
type walRecord struct {
	*session
	status participants.Status
}

// ledger is one database. It is guarded by World.mu.
type ledger struct {
	w       *World
	name    string
	fence   participants.Fence
	server  int // incremented by a failover
	crashes int
	wal     []walRecord
	stalls  bool       // commits fail
	stalled []*session // some of those commits, which have passed the fence and still take effect later

	// These are rebuilt from the log after a crash.
	balances [accounts]int
	markers  map[marker]participants.Status // the rows of finished branches, including those deleted at the horizon
	prepared map[marker]*session
	locks    map[any]*session // by account or marker

	released chan struct{} // closed and replaced when locks are released
	waiting  map[*session]bool

	// These are only for the audit.
	votedNo, failed map[txn.TxID]bool // how a transaction's own prepare has ended
	failedChecks    map[uint64]bool   // by epoch: a query for marker rows has failed
	rolledBack      map[txn.TxID]bool // a crash has lost its commit or its prepare
	lost            map[txn.TxID]bool // a crash has lost its prepare
	reported        map[txn.TxID]bool // passed to OnDamage
}

func newLedger(w *World, name string) *ledger {
	l := &ledger{
		w: w, name: name, released: make(chan struct{}), waiting: map[*session]bool{}, reported: map[txn.TxID]bool{}, failedChecks: map[uint64]bool{},
		votedNo: map[txn.TxID]bool{}, failed: map[txn.TxID]bool{}, rolledBack: map[txn.TxID]bool{}, lost: map[txn.TxID]bool{},
	}
	l.crash(0)
	return l
}

// crash ends all sessions, and recovers from the first keep records of the log.
func (l *ledger) crash(keep int) {
	wal := l.wal
	l.crashes++
	l.wal, l.markers, l.prepared, l.locks = nil, map[marker]participants.Status{}, map[marker]*session{}, map[any]*session{}
	for i := range l.balances {
		l.balances[i] = openingBalance
	}
	for _, r := range wal[:keep] {
		l.write(r.session, r.status)
	}
	for _, r := range wal[keep:] {
		for _, m := range r.markers() {
			l.rolledBack[m.txid] = true
			if r.status == participants.StatusPrepared {
				l.lost[m.txid] = true
			}
		}
	}
	l.release(nil)
}

// write appends a record to the log and applies it.
func (l *ledger) write(s *session, status participants.Status) {
	l.wal = append(l.wal, walRecord{s, status})
	if l.w.plan.Disasters > 0 {
		for _, u := range s.updates {
			l.w.logLocked("payment %d is %s at %s as %s in %s", u.transfer, status, l.name, u.txid, s.txid)
		}
	}
	if status == participants.StatusPrepared {
		l.prepared[s.marker], l.locks[s.marker] = s, s
		for _, u := range s.updates {
			l.locks[u.account], l.locks[u.marker] = s, s
		}
		return
	}
	l.markers[s.marker] = status
	if status == participants.StatusCommitted {
		for _, u := range s.updates {
			l.balances[u.account], l.markers[u.marker] = u.balance, status
		}
	}
	delete(l.prepared, s.marker)
	l.release(s)
}

// release frees the locks of a session, unless it is prepared.
func (l *ledger) release(s *session) {
	if s != nil && l.prepared[s.marker] == s {
		return
	}
	maps.DeleteFunc(l.locks, func(_ any, holder *session) bool { return holder == s })
	close(l.released)
	l.released = make(chan struct{})
}

var errLockTimeout = errors.New("lock timeout")

// unlocked calls f without World.mu.
func (l *ledger) unlocked(f func()) {
	l.w.mu.Unlock()
	defer l.w.mu.Lock()
	f()
}

// lock takes the lock on a row. It releases World.mu while it waits.
func (l *ledger) lock(ctx context.Context, s *session, row any, timeout time.Duration) error {
	ctx, cancel := context.WithTimeoutCause(ctx, timeout, errLockTimeout)
	defer cancel()
	defer delete(l.waiting, s)
	for ctx.Err() == nil {
		if s.crashes != l.crashes {
			return errLost
		}
		if holder := l.locks[row]; holder == nil || holder == s {
			l.locks[row] = s
			return nil
		}
		l.waiting[s] = true
		released := l.released
		l.unlocked(func() {
			select {
			case <-released:
			case <-ctx.Done():
			}
		})
	}
	return context.Cause(ctx)
}

var errOverdraft = errors.New("overdraft")

// post runs a branch in a session, which sees its own earlier updates.
func (l *ledger) post(ctx context.Context, s *session, b participants.Branch, timeout time.Duration) (result string, err error) {
	p := parsePosting(b.Payload)
	if err := l.lock(ctx, s, p.account, timeout); err != nil {
		return "", err
	}
	balance := l.balances[p.account]
	for _, u := range s.updates {
		if u.account == p.account {
			balance = u.balance
		}
	}
	if balance += p.amount; balance < 0 {
		return "", errOverdraft
	}
	s.updates = append(s.updates, update{markerOf(b), p, balance})
	return strconv.Itoa(balance), nil
}

// status returns what a query can see of a branch. The member of a prepared batch is invisible.
func (l *ledger) status(m marker) participants.Status {
	if l.prepared[m] != nil {
		return participants.StatusPrepared
	}
	if l.fence.Expired(m.txid) {
		return participants.StatusUnknown
	}
	return l.markers[m]
}

// commits returns the committed sessions in order.
func (l *ledger) commits() []walRecord {
	return slices.DeleteFunc(slices.Clone(l.wal), func(r walRecord) bool { return r.status != participants.StatusCommitted })
}

// prepareBlock runs and prepares a branch as an application does, unless it has run before. It reports whether the
// application may ask for the commit. The caller does not hold World.mu.
func (l *ledger) prepareBlock(ctx context.Context, b participants.Branch) bool {
	l.w.mu.Lock()
	defer l.w.mu.Unlock()
	s := &session{marker: markerOf(b), crashes: l.crashes}
	if l.locks[s.marker] != nil || l.markers[s.marker] != participants.StatusUnknown || l.fence.Expired(b.TxID) {
		return true
	}
	defer l.release(s)
	l.locks[s.marker] = s
	_, err := l.post(ctx, s, b, lockTimeout/4)
	if err == nil {
		l.write(s, participants.StatusPrepared)
	}
	return err == nil
}

func (l *ledger) finishStalledCommits() {
	for _, s := range l.stalled {
		if l.prepared[s.marker] == s {
			l.write(s, participants.StatusCommitted)
			l.w.Disasters[lateCommit]++
		}
	}
	l.stalled = nil
}
