package cluster

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/decree-tx/decree/fsm/support/async"
)

// transferWatch ends the process if Raft is stuck in a leadership transfer.
//
// Raft waits on a goroutine for the transfer's target to catch up. If leadership is lost meanwhile, that
// goroutine can block forever, and the "transfer in progress" flag stays set into the node's next term as
// leader. The node then rejects every entry, while its heartbeats prevent a new election (upstream #696).
type transferWatch struct {
	probe func() error // proposes an entry; returns at the latest when the node stops
	every time.Duration
	limit time.Duration // longer than any healthy transfer takes
	exit  func(error)
	ctx   context.Context
	// bypassWait is followers.bypassWait.
	bypassWait func() func()

	wg       sync.WaitGroup
	mu       sync.Mutex
	watching bool // guarded by mu
}

func (n *Node) newTransferWatch() *transferWatch {
	return &transferWatch{
		probe: n.runBarrier,
		every: n.cfg.ElectionTimeout,
		// The target gets one election timeout to catch up and another to be elected. In between, the leader
		// dials it and sends one RPC.
		limit:      2*n.cfg.ElectionTimeout + 3*n.cfg.RPCTimeout,
		exit:       n.exit,
		ctx:        n.ctx,
		bypassWait: func() func() { return n.trans.followers.bypassWait() },
	}
}

// onProposalError starts probing if a proposal was rejected because of a transfer.
func (w *transferWatch) onProposalError(err error) {
	if errors.Is(err, raft.ErrLeadershipTransferInProgress) {
		w.startProbing()
	}
}

// startProbing does nothing if a probe is already running.
func (w *transferWatch) startProbing() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.watching || w.ctx.Err() != nil {
		return
	}
	w.watching = true
	w.wg.Go(w.run)
}

// run probes until Raft stops reporting a transfer in progress.
func (w *transferWatch) run() {
	defer w.bypassWait()()
	defer func() {
		w.mu.Lock()
		w.watching = false
		w.mu.Unlock()
	}()
	began := time.Now()
	for {
		if !async.Sleep(w.ctx, w.every) {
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

// wait blocks until probing has stopped. Call it after the node's context is canceled.
func (w *transferWatch) wait() {
	w.mu.Lock()
	w.watching = true // prevents new probes
	w.mu.Unlock()
	w.wg.Wait()
}
