package grpcparticipant_test

// These tests check what R4 relies on: Recovers is true only after the service has listed its
// branches, and an invalid list is an error.

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"

	"github.com/google/uuid"
	"google.golang.org/grpc"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/loopback/ports"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/stub"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	participantv1 "github.com/decree-tx/decree/transport/api/decree/participant/v1"
)

// Open does not wait for the service. Recovers is false until a background call to Recover has
// succeeded (R4).
func TestRecoverSupportIsDetectedInBackground(t *testing.T) {
	addr := ports.ForTest(t)
	p := open(t, addr)
	if p.Recovers() {
		t.Fatal("a service that never answered is taken to list its branches")
	}
	serveRaw(t, listen(t, addr), &raw{list: func(grpc.ServerStreamingServer[participantv1.RecoverResponse]) error {
		return nil
	}})
	poll.Until(t, "Recovers", p.Recovers)
}

// Recovers is false for a service without Recover, so the coordinator stages its transactions first
// (R4).
func TestMissingRecoverIsUnsupported(t *testing.T) {
	l := listen(t, "127.0.0.1:0")
	serveRaw(t, l, &raw{})
	p := open(t, l.Addr().String())
	_, err := p.Recover(bounded(t), "c1")
	if !errors.Is(err, errors.ErrUnsupported) {
		t.Errorf("%v; want errors.ErrUnsupported", err)
	}
	if p.Recovers() {
		t.Error("Recovers is true")
	}
	if _, err := p.(participants.StatusReporter).Status(bounded(t), newBranch("")); !errors.Is(err, errors.ErrUnsupported) {
		t.Errorf("status: %v; want errors.ErrUnsupported", err)
	}
}

// NewServer does not pass on a list that may be incomplete (R4).
func TestPossiblyIncompleteListIsUnsupported(t *testing.T) {
	p := open(t, serve(t, &stub.Funcs{CanRecover: false}))
	if _, err := p.Recover(bounded(t), "c1"); !errors.Is(err, errors.ErrUnsupported) || p.Recovers() {
		t.Errorf("recover: %v, recovers %v", err, p.Recovers())
	}
}

// An earlier successful Recover does not count once the service stops supporting it (R4).
func TestLossOfRecoverSupportIsDetected(t *testing.T) {
	var can atomic.Bool
	can.Store(true)
	s := &stub.Funcs{CanRecover: true, OnRecover: func(context.Context, string) ([]participants.Branch, error) {
		if !can.Load() {
			return nil, fmt.Errorf("%w", errors.ErrUnsupported)
		}
		return nil, nil
	}}
	p := open(t, serve(t, s))
	poll.Until(t, "Recovers", p.Recovers)
	can.Store(false)
	if _, err := p.Recover(bounded(t), "c1"); err == nil || p.Recovers() {
		t.Errorf("recover: %v, recovers %v", err, p.Recovers())
	}
}

// Every prepared branch is listed, over as many messages as they need.
func TestRecoverReturnsAllPages(t *testing.T) {
	const many = 2500
	want := make([]participants.Branch, many)
	for i := range want {
		want[i] = participants.Branch{Cluster: "c1", TxID: txn.TxID(uuid.Must(uuid.NewV7())), Number: 1 + i%txn.MaxBranches}
	}
	p := open(t, serve(t, &stub.Funcs{CanRecover: true, OnRecover: func(_ context.Context, cluster string) ([]participants.Branch, error) {
		if cluster != "c1" {
			return nil, nil
		}
		return want, nil
	}}))
	got, err := p.Recover(bounded(t), "c1")
	if err != nil {
		t.Fatal(err)
	}
	same := func(a, b participants.Branch) bool {
		return a.Cluster == b.Cluster && a.TxID == b.TxID && a.Number == b.Number
	}
	if !slices.EqualFunc(got, want, same) {
		t.Errorf("%d branches listed, %d held", len(got), len(want))
	}
}

// The whole list is rejected if it has another cluster's branch or an invalid ID, is too long, or
// is truncated.
func TestInvalidRecoverListIsRejected(t *testing.T) {
	tier.From(t, tier.CI)
	good := uuid.Must(uuid.NewV7()).String()
	endless := func(out grpc.ServerStreamingServer[participantv1.RecoverResponse]) error {
		page := &participantv1.RecoverResponse{}
		for i := range 1000 {
			page.Branches = append(page.Branches, &participantv1.Branch{Txid: good, Number: uint32(1 + i%256)})
		}
		for {
			if err := out.Send(page); err != nil {
				return err
			}
		}
	}
	one := func(b *participantv1.Branch) func(grpc.ServerStreamingServer[participantv1.RecoverResponse]) error {
		return func(out grpc.ServerStreamingServer[participantv1.RecoverResponse]) error {
			return out.Send(&participantv1.RecoverResponse{Branches: []*participantv1.Branch{b}})
		}
	}
	cases := map[string]func(grpc.ServerStreamingServer[participantv1.RecoverResponse]) error{
		"another cluster": one(&participantv1.Branch{Cluster: "c2", Txid: good, Number: 1}),
		"no txid":         one(&participantv1.Branch{Number: 1}),
		"no number":       one(&participantv1.Branch{Txid: good}),
		"no branch":       one(nil),
		"endless":         endless,
		"cut short": func(out grpc.ServerStreamingServer[participantv1.RecoverResponse]) error {
			if err := one(&participantv1.Branch{Txid: good, Number: 1})(out); err != nil {
				return err
			}
			return errors.New("disk")
		},
	}
	for name, list := range cases {
		t.Run(name, func(t *testing.T) {
			l := listen(t, "127.0.0.1:0")
			serveRaw(t, l, &raw{list: list})
			p := open(t, l.Addr().String())
			if got, err := p.Recover(bounded(t), "c1"); err == nil || got != nil {
				t.Errorf("%d branches, %v; want an error and none", len(got), err)
			}
			if p.Recovers() {
				t.Error("Recovers is true after a list that failed")
			}
		})
	}
}
