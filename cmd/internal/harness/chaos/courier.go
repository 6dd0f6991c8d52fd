package chaos

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants"
	grpcparticipant "github.com/decree-tx/decree/participants/grpc"
	"github.com/decree-tx/decree/participants/sim"
)

// courierPrepareTime gives the courier a capacity that is low and does not depend on the machine.
const courierPrepareTime = 80 * time.Millisecond

// courier is a simulated service in this process that prepares one branch at a time, in order of arrival.
type courier struct {
	participants.Participant
	name      string
	service   *sim.Service
	worker    chan struct{} // full during a prepare
	unlimited atomic.Bool   // once set, prepares take no time

	mu        sync.Mutex
	committed map[string]int // by parcel; guarded by mu
}

// startCourier serves and registers a new courier, which runs until the cluster is closed.
func (c *cluster) startCourier(ctx context.Context) (_ *courier, err error) {
	p := &courier{name: fmt.Sprintf("courier-%d", c.cells), worker: make(chan struct{}, 1), committed: map[string]int{}}
	p.service = sim.NewService(p.apply)
	if p.Participant, err = p.service.Participant(sim.Config{}, hclog.NewNullLogger()); err != nil {
		return nil, err
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	serving, stop := context.WithCancel(context.WithoutCancel(ctx))
	served := make(chan error, 1)
	go func() { served <- grpcparticipant.Serve(serving, l, p) }()
	c.OnClose(func() error {
		stop()
		return errors.Join(<-served, p.Close())
	})
	remote, err := localcluster.ConnectParticipant(p.name, l.Addr().String(), nil)
	if err != nil {
		return nil, err
	}
	defer remote.Close()
	return p, c.Register(ctx, remote.Registration())
}

func (p *courier) Prepare(ctx context.Context, b participants.Branch) (participants.Vote, error) {
	select {
	case p.worker <- struct{}{}:
	case <-ctx.Done():
		return participants.Vote{}, ctx.Err()
	}
	if !p.unlimited.Load() {
		time.Sleep(courierPrepareTime)
	}
	<-p.worker
	return p.Participant.Prepare(ctx, b)
}

func (p *courier) apply(payload []byte) {
	var branch struct{ Parcel string }
	_ = json.Unmarshal(payload, &branch) // The audit reports a corrupt payload as a missing parcel.
	p.mu.Lock()
	defer p.mu.Unlock()
	p.committed[branch.Parcel]++
}

// commits returns how often a parcel has been committed.
func (p *courier) commits(parcel string) int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.committed[parcel]
}

func (p *courier) awaitNothingPrepared(ctx context.Context) error {
	return localcluster.Await(ctx, "the courier to hold no prepared branch", func(context.Context) (bool, error) {
		n := p.service.Counts()
		return n.Prepared == n.Committed+n.Aborted, nil
	})
}
