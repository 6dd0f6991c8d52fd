package orm

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// nodes is the destination of a call to decree.
const nodes = "decree"

// An exchange is one request of a program, to a database or to decree.
type exchange struct {
	ctx        context.Context // ends with the test, or when the caller of decree has gone
	to         string          // orders, billing or nodes
	statements []string        // SQL, or the name of one call, such as begin or commit
	arrived    time.Time
}

func (e exchange) isCall(name string) bool { return e.to == nodes && e.statements[0] == name }

// An action says what a proxy does with an exchange. The zero value forwards it.
type action struct {
	fail         int    // the server fails the statement with this number, starting at 1
	loseRequest  bool   // the connection closes before the server has the request
	loseResponse bool   // the connection closes after the server has responded
	persist      bool   // a call reaches its node even if the caller has gone
	responded    func() // runs before the program gets the response
}

// A tap sees the exchanges in all proxies of one program. It is safe for concurrent use.
type tap struct {
	calls atomic.Int64 // how many calls to decree are in progress

	mu        sync.Mutex
	decide    func(exchange) action // guarded by mu
	exchanges []exchange            // guarded by mu
	txids     []string              // guarded by mu
}

// intercept starts a new recording, and passes each later exchange to decide unless that is nil.
// decide is called concurrently, and can block to hold a request.
func (t *tap) intercept(decide func(exchange) action) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.decide, t.exchanges, t.txids = decide, nil, nil
}

// interceptCall intercepts only the next call with this name.
func (t *tap) interceptCall(name string, decide func(exchange) action) {
	var caught atomic.Bool
	t.intercept(func(e exchange) action {
		if e.isCall(name) && !caught.Swap(true) {
			return decide(e)
		}
		return action{}
	})
}

// holdRequest stops the next such call before it reaches a node.
func (t *tap) holdRequest(call string) *gate {
	g := newGate()
	t.interceptCall(call, func(e exchange) action { return action{loseRequest: !g.wait(e.ctx)} })
	return g
}

// loseResponse lets a node handle the next such call, and then stops it. When the gate opens, the
// program's connection is closed without a response.
func (t *tap) loseResponse(call string) *gate {
	g := newGate()
	t.interceptCall(call, func(e exchange) action { return action{loseResponse: true, responded: func() { g.wait(e.ctx) }} })
	return g
}

// handle records an exchange and returns what to do with it.
func (t *tap) handle(e exchange) action {
	t.mu.Lock()
	t.exchanges = append(t.exchanges, e)
	decide := t.decide
	t.mu.Unlock()
	if decide == nil {
		return action{}
	}
	return decide(e)
}

func (t *tap) addTxID(txid string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if txid != "" && !slices.Contains(t.txids, txid) {
		t.txids = append(t.txids, txid)
	}
}

// transactions returns the txids of the recorded calls.
func (t *tap) transactions() []string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Clone(t.txids)
}

func (t *tap) recording() []exchange {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Clone(t.exchanges)
}

// count returns the number of recorded calls with this name.
func (t *tap) count(call string) int {
	return len(slices.DeleteFunc(t.recording(), func(e exchange) bool { return !e.isCall(call) }))
}

// String lists the recorded exchanges, with the start of each statement.
func (t *tap) String() string {
	var text strings.Builder
	for _, e := range t.recording() {
		fmt.Fprintf(&text, "\n%s %-7s %.44q", e.arrived.Format("05.000"), e.to, e.statements)
	}
	return text.String()
}

// A gate stops a call until the test opens it.
type gate struct {
	reached, opened chan struct{}
	reach, open     func()
}

func newGate() *gate {
	g := &gate{reached: make(chan struct{}), opened: make(chan struct{})}
	g.reach = sync.OnceFunc(func() { close(g.reached) })
	g.open = sync.OnceFunc(func() { close(g.opened) })
	return g
}

// wait blocks until the gate is opened, and returns false if the caller has gone before that.
func (g *gate) wait(ctx context.Context) bool {
	g.reach()
	select {
	case <-g.opened:
		return true
	case <-ctx.Done():
		return false
	}
}
