package localcluster

import (
	"context"
	"fmt"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/decree-tx/decree/cmd/internal/testcerts"
	"github.com/decree-tx/decree/participants/loopback/ports"
	participantv1 "github.com/decree-tx/decree/transport/api/decree/participant/v1"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

// Participant is a gRPC participant service, with a direct connection that bypasses the cluster.
type Participant struct {
	*Process // nil unless the supervisor started it
	API      participantv1.ParticipantClient

	conn          *grpc.ClientConn
	name, address string
	certs         *testcerts.Certificates // nil without TLS
}

// ConnectParticipant returns a Participant for the service at address.
func ConnectParticipant(name, address string, certs *testcerts.Certificates) (*Participant, error) {
	conn, err := grpc.NewClient(address, grpc.WithTransportCredentials(certs.Caller()), reconnectQuickly())
	if err != nil {
		return nil, err
	}
	return &Participant{API: participantv1.NewParticipantClient(conn), conn: conn, name: name, address: address, certs: certs}, nil
}

func reconnectQuickly() grpc.DialOption {
	// A fault may drop a handshake or refuse many connections in a row. Retry quickly even then.
	const timeout, pause = 3 * time.Second, time.Second
	retry := backoff.DefaultConfig
	retry.BaseDelay, retry.MaxDelay = pause/20, pause
	return grpc.WithConnectParams(grpc.ConnectParams{Backoff: retry, MinConnectTimeout: timeout})
}

// Close ends the connection. The supervisor does so for participants that it started.
func (p *Participant) Close() error { return p.conn.Close() }

// Name returns the participant's registered name.
func (p *Participant) Name() string { return p.name }

// Address is where nodes reach it.
func (p *Participant) Address() string { return p.address }

// Registration returns the participant's configuration for the cluster.
func (p *Participant) Registration() *decreev1.Participant {
	config, err := structpb.NewStruct(p.certs.Registration(p.address))
	if err != nil {
		panic(fmt.Sprintf("localcluster: the registration of %s: %v", p.name, err)) // All values are strings.
	}
	return &decreev1.Participant{Name: p.name, Driver: "grpc", Config: config}
}

// StartParticipant starts a command that serves a participant, such as `participant kv`,
// and waits until it listens. The connection to it ends with the supervisor.
func (c *Cluster) StartParticipant(name string, command ...string) (*Participant, error) {
	return c.StartParticipantFrom(c.binary, name, command...)
}

// StartParticipantFrom is like StartParticipant, for a command of the program at an absolute path.
func (c *Cluster) StartParticipantFrom(binary, name string, command ...string) (*Participant, error) {
	certs := c.cfg.Certs
	if c.cfg.PlainParticipants {
		certs = nil
	}
	addresses, err := ports.Free(1)
	if err != nil {
		return nil, err
	}
	files, err := certs.Service(name)
	if err != nil {
		return nil, err
	}
	args := append(command[:len(command):len(command)], "--listen", addresses[0])
	if files.CA != "" {
		args = append(args, "--ca", files.CA, "--cert", files.Certificate, "--key", files.Key)
	}
	process, err := c.startProfiled(&Process{name: name, binary: binary, args: args, listen: addresses[0]})
	if err != nil {
		return nil, err
	}
	address, err := c.proxied(name, addresses[0])
	if err != nil {
		return nil, err
	}
	p, err := ConnectParticipant(name, address, certs)
	if err != nil {
		return nil, err
	}
	p.Process = process
	c.OnClose(p.Close)
	if !p.Alive() {
		return p, fmt.Errorf("%s has exited", name)
	}
	return p, nil
}

// Register registers participants and waits until the leader reaches them.
func (c *Cluster) Register(ctx context.Context, participants ...*decreev1.Participant) error {
	for _, p := range participants {
		if _, err := c.Admin.PutParticipant(ctx, p); err != nil {
			return fmt.Errorf("register %s: %w", p.GetName(), err)
		}
	}
	for _, p := range participants {
		if err := c.AwaitReachable(ctx, p.GetName()); err != nil {
			return err
		}
	}
	return nil
}

// AwaitReachable waits until the leader reaches a participant.
func (c *Cluster) AwaitReachable(ctx context.Context, participant string) error {
	return Await(ctx, participant+" to answer the leader", func(ctx context.Context) (bool, error) {
		found, err := c.Admin.CheckParticipant(ctx, participant)
		return err == nil && found.GetReachable(), nil
	})
}
