package mysql

import (
	"context"
	"crypto/rand"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/decree-tx/decree/fsm/async"
	"github.com/decree-tx/decree/participants/marker"
	"github.com/decree-tx/decree/participants/mysql/mysqlerr"
)

// On MariaDB a branch stays attached to the session that prepared it. When that session
// ends, the server lets go of the branch in two steps, and between them XA COMMIT
// answers OK and commits nothing: the branch is then in nobody's list and keeps
// its locks until the server is restarted. In between, the session gives back its
// lock (GET_LOCK) and leaves the process list, so neither tells when it is over.
//
// What does tell is InnoDB's own list of transactions: the second step clears the
// connection from the transaction. So detach waits until that list, seen whole
// and fresh, names the session's connection no more.

const (
	// killPause is between two questions after a session that was told to end. Most end
	// within a millisecond.
	killPause = 2 * time.Millisecond
	// rereadPause is a little longer than InnoDB's list stays as it was (0.1 s after
	// anybody has last read it).
	rereadPause = 105 * time.Millisecond
)

// awaitDetached waits until the server holds a branch by itself, and no session does.
func (p *participant) awaitDetached(ctx context.Context, o marker.MySQLOwner) error {
	for {
		attached, err := p.transactions.attached(ctx)
		if err != nil {
			return fmt.Errorf("wait for the session to release the branch: %w", err)
		}
		if !attached[o.Connection] {
			return nil
		}
	}
}

// killOwner ends the session that a branch is attached to, and waits until it has
// given back its lock.
func (p *participant) killOwner(ctx context.Context, s *session, o marker.MySQLOwner) error {
	for killed := false; ; {
		connection, err := s.number(ctx, "SELECT IS_USED_LOCK(?)", o.Lock)
		if err != nil || connection == 0 {
			return err
		}
		if !killed {
			if err := p.kill(ctx, s, uint64(connection), ""); err != nil {
				return err
			}
			killed = true
		}
		if !async.Sleep(ctx, killPause) {
			return fmt.Errorf("the session that holds the branch (connection %d) was killed but has not ended: %w", connection, ctx.Err())
		}
	}
}

// kill tells a session to end, unless a statement before that fails with 1242.
func (p *participant) kill(ctx context.Context, s *session, connection uint64, unless string, args ...any) error {
	p.log.Warn("killing a session that holds a decided branch", "connection", connection)
	_, err := s.exec(ctx, unless+fmt.Sprintf("KILL %d", connection), args...)
	switch mysqlerr.Number(err) {
	case errKillDenied:
		return fmt.Errorf("connection %d holds the branch and belongs to another user: run KILL %[1]d as an administrator, use the same user everywhere, or GRANT %s ON *.* TO %s: %w",
			connection, s.server.killRight, s.user(ctx), err)
	case errNoSuchThread, errManyRows:
		return nil
	}
	return err
}

// readTimeout bounds one reading: a list that others read all the time never becomes
// fresh, and those who wait are to hear of it.
const readTimeout = 10 * time.Second

// transactionList reads InnoDB's list of transactions, once for all who wait at the same
// time: each reading keeps the list from being made anew for a while.
type transactionList struct {
	// set once
	ctx  context.Context
	work *sync.WaitGroup
	pool *pool
	turn chan struct{} // held by the reading under way

	last time.Time // when a reading has ended; owned by the one under way

	mu   sync.Mutex
	next *listReading // the reading to come; nil where nobody waits
}

// listReading is one reading, which many wait for.
type listReading struct {
	done chan struct{}
	// set before done is closed
	attached map[uint64]bool
	err      error
}

func newTransactionList(ctx context.Context, work *sync.WaitGroup, pool *pool) *transactionList {
	return &transactionList{ctx: ctx, work: work, pool: pool, turn: make(chan struct{}, 1)}
}

// attached is the set of connections that transactions are attached to, at some
// moment after the call began.
func (l *transactionList) attached(ctx context.Context) (map[uint64]bool, error) {
	r := l.join()
	select {
	case <-r.done:
		return r.attached, r.err
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

func (l *transactionList) join() *listReading {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.next == nil {
		r := &listReading{done: make(chan struct{})}
		l.next = r
		l.work.Go(func() { l.read(r) })
	}
	return l.next
}

// read waits for its turn, and until the list may have been made anew; whoever
// comes in that time joins it.
func (l *transactionList) read(r *listReading) {
	defer close(r.done)
	l.turn <- struct{}{}
	defer func() { <-l.turn }()
	ctx, cancel := context.WithTimeout(l.ctx, readTimeout)
	defer cancel()
	rested := async.Sleep(ctx, rereadPause-time.Since(l.last))

	l.mu.Lock()
	l.next = nil
	l.mu.Unlock()
	if !rested {
		r.err = ctx.Err()
		return
	}
	s, err := l.pool.take(ctx)
	if err != nil {
		r.err = err
		return
	}
	r.attached, r.err = readFresh(ctx, s)
	l.pool.put(s)
	l.last = time.Now()
}

// readFresh reads the list until it is one that was made for this reading.
//
// The reader's own transaction is in the list, with the text of the statement it
// is in. A list that holds that text with this reading's token is not an older
// one.
func readFresh(ctx context.Context, s *session) (map[uint64]bool, error) {
	for {
		token := rand.Text()
		rows, err := s.query(ctx, "START TRANSACTION WITH CONSISTENT SNAPSHOT;\n"+
			"SELECT /* "+token+" */ trx_mysql_thread_id, trx_query FROM information_schema.innodb_trx;\nCOMMIT")
		if err != nil {
			return nil, err
		}
		attached, isFresh := map[uint64]bool{}, false
		for _, r := range rows {
			var connection uint64
			var query string
			if err := r.scan(&connection, &query); err != nil {
				return nil, err
			}
			attached[connection] = true
			isFresh = isFresh || strings.Contains(query, token)
		}
		if isFresh {
			// The reader holds no branch, but a marker row from another server can have its connection ID.
			delete(attached, s.owner.Connection)
			return attached, nil
		}
		if !async.Sleep(ctx, rereadPause) {
			return nil, ctx.Err()
		}
	}
}
