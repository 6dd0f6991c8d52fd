package cluster

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// transferWatch ends a process whose Raft believes for ever that it is handing
// over leadership.
//
// A transfer waits for its target to catch up, on a goroutine that can be left waiting when
// the leadership is lost meanwhile. The mark "transfer in progress" then stays, also in the
// next term in which the node leads. Such a leader refuses every entry, while its
// heartbeats keep it in office (upstream #696).
type transferWatch struct {
	probe func() error // proposes an entry; ends with the node
	every time.Duration
	limit time.Duration // longer than any transfer can honestly take
	exit  func(error)
	ctx   context.Context
	// bypassWait has nothing wait for a follower, until the returned function is called.
	bypassWait func() func()

	wg       sync.WaitGroup
	mu       sync.Mutex
	watching bool // guarded by mu
}

func (n *Node) newTransferWatch() *transferWatch {
	return &transferWatch{
		probe: n.runBarrier,
		every: n.cfg.ElectionTimeout,
		// The target is given an election timeout to catch up and another to be
		// elected; in between are a dial and one message.
		limit:      2*n.cfg.ElectionTimeout + 3*n.cfg.RPCTimeout,
		exit:       n.exit,
		ctx:        n.ctx,
		bypassWait: func() func() { return n.trans.followers.bypassWait() },
	}
}

// onProposalError starts to probe where a proposal was refused for a transfer's sake.
func (w *transferWatch) onProposalError(err error) {
	if errors.Is(err, raft.ErrLeadershipTransferInProgress) {
		w.startProbing()
	}
}

// startProbing starts to probe, unless it does so already.
func (w *transferWatch) startProbing() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.watching || w.ctx.Err() != nil {
		return
	}
	w.watching = true
	w.wg.Go(w.run)
}

// run probes until an entry is not refused for the transfer's sake.
func (w *transferWatch) run() {
	defer w.bypassWait()()
	defer func() {
		w.mu.Lock()
		w.watching = false
		w.mu.Unlock()
	}()
	began := time.Now()
	for {
		select {
		case <-time.After(w.every):
		case <-w.ctx.Done():
			return
		}
		if err := w.probe(); !errors.Is(err, raft.ErrLeadershipTransferInProgress) {
			return
		}
		if took := time.Since(began); took > w.limit {
			w.exit(fmt.Errorf("a leadership transfer has been stuck for %s, so this leader rejects every entry", took))
			return
		}
	}
}

// wait returns once the probing has ended. Call it after the node's context has.
func (w *transferWatch) wait() {
	w.mu.Lock()
	w.watching = true // nobody begins any more
	w.mu.Unlock()
	w.wg.Wait()
}
