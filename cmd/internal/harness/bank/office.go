package bank

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"

	"google.golang.org/protobuf/types/known/structpb"

	"github.com/decree-tx/decree/cmd/internal/harness/testcluster"
	"github.com/decree-tx/decree/participants"
	participantv1 "github.com/decree-tx/decree/transport/api/decree/participant/v1"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

// Office is a participant that keeps accounts, seen from both sides: what decree
// is asked to do there, and what the resource itself shows to one who goes round
// decree. Its methods may be called from many goroutines.
type Office interface {
	// Name is that under which it is registered.
	Name() string
	// Registration is what a cluster is told of it.
	Registration() *decreev1.Participant
	// Payload is the content of a branch that makes the moves, all of them or
	// none; where they are opening the accounts do not exist yet. A move that takes
	// is refused where there is less.
	Payload(moves []Move, opening bool) any
	// Prepared lists what the resource holds prepared for the cluster, and never
	// asks decree. Names that are not the cluster's are in the error.
	Prepared(ctx context.Context, cluster string) ([]Branch, error)
	// Read reads everything, balances and branches, as they are at one moment.
	Read(ctx context.Context, cluster string) (Contents, error)
}

// Live is implemented by offices that can be read, without holding anything up, while
// transfers run.
type Live interface {
	// Posted reads the balances and the finished branches in one snapshot. Branches
	// that are prepared do not show in either.
	Posted(ctx context.Context, cluster string) (Contents, error)
}

// Branch names one branch of a transaction.
type Branch struct {
	TxID   string
	Number int // from 1
}

func (b Branch) String() string { return fmt.Sprintf("%s/%d", b.TxID, b.Number) }

// Contents are what one participant holds.
type Contents struct {
	Participant string
	Balances    map[string]int64 // by account; nil where it keeps none
	Branches    map[Branch]participants.Status
	Foreign     []string // what stands among the branches and is none of the cluster's
}

func newContents(participant string) Contents {
	return Contents{Participant: participant, Balances: map[string]int64{}, Branches: map[Branch]participants.Status{}}
}

// registration makes a participant of a name, a driver and its configuration.
func registration(name, driver string, config any) *decreev1.Participant {
	text, err := json.Marshal(config)
	fields := &structpb.Struct{}
	if err == nil {
		err = fields.UnmarshalJSON(text)
	}
	if err != nil {
		panic(fmt.Sprintf("bank: the configuration of %s: %v", name, err)) // all of it is written here
	}
	return &decreev1.Participant{Name: name, Driver: driver, Config: fields}
}

// service is a participant that keeps its accounts in a file of its own.
type service struct {
	*testcluster.Participant
	path string
}

// Prepared asks the service itself.
func (s *service) Prepared(ctx context.Context, cluster string) ([]Branch, error) {
	stream, err := s.API.Recover(ctx, &participantv1.RecoverRequest{Cluster: cluster})
	if err != nil {
		return nil, err
	}
	var held []Branch
	for {
		page, err := stream.Recv()
		switch {
		case errors.Is(err, io.EOF):
			return held, nil
		case err != nil:
			return nil, err
		}
		for _, b := range page.GetBranches() {
			held = append(held, Branch{b.GetTxid(), int(b.GetNumber())})
		}
	}
}

// copyFile copies the service's file, which belongs to its process, to be read: while that
// one is paused, so that the copy is what a crash at that moment would leave.
func (s *service) copyFile() (path string, err error) {
	path = s.path + ".copy"
	if s.Process != nil {
		path = s.Process.Dir() + "/copy.db" // its own disk may be small
		if err := s.Pause(); err != nil {
			return "", err
		}
		defer func() { err = errors.Join(err, s.Resume()) }()
	}
	source, err := os.Open(s.path)
	if err != nil {
		return "", err
	}
	defer source.Close()
	target, err := os.OpenFile(path, os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o600)
	if err != nil {
		return "", err
	}
	_, err = io.Copy(target, source)
	return path, errors.Join(err, target.Close())
}

// readSim asks the simulated service for every branch that the entries have there: it
// keeps everything in memory.
func (b *Bank) readSim(ctx context.Context, entries []Entry) (Contents, error) {
	c := Contents{Participant: b.Sim.Name(), Branches: map[Branch]participants.Status{}}
	status, err := b.Cluster.Admin.Status(ctx)
	if err != nil {
		return c, err
	}
	for _, e := range entries {
		number := 1 + slices.Index(e.Participants(), b.Sim.Name())
		if number == 0 {
			continue
		}
		answer, err := b.Sim.API.Status(ctx, &participantv1.StatusRequest{Branch: &participantv1.Branch{
			Cluster: b.id, Txid: e.TxID, Number: uint32(number), Epoch: status.GetEpoch(),
		}})
		if err != nil {
			return c, fmt.Errorf("ask %s for %s: %w", b.Sim.Name(), e.TxID, err)
		}
		c.Branches[Branch{e.TxID, number}] = participants.Status(answer.GetStatus())
	}
	return c, nil
}
