// Package clienttest tests an application without a cluster. [Simulate] returns an ordinary
// [client.Client], whose calls are answered in memory, with stubs in place of services.
//
// The blocks of decreepg, decreesql and decreegorm use plain local transactions with such a client.
// They commit them one after another once every stub has agreed, and otherwise roll them back. The
// databases need no registration, marker tables or prepared transactions.
//
// A simulation proves nothing about atomicity. It does not check participants, payloads or labels,
// and ignores timeouts and isolation levels. It accepts several Add calls for any participant,
// although a cluster does so only for a broker. A joined block commits when it returns, even if its
// caller then aborts. Only blocks, interactive transactions, Submit, Run and the calls that inquire
// or abort are simulated. Branches outside of a block, as in decreepg.Run, need a cluster.
package clienttest

import (
	"context"
	"maps"
	"net"
	"slices"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/health"
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/test/bufconn"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

// A Stub stands in for a participant. It gets a branch's payload when the branch is prepared, and
// returns its result, which is encoded with encoding/json unless it is nil. Any error is a no vote;
// a *[Decline] also sets its details. Stubs run in goroutines of their own, so they must not call
// t.Fatal, and those of concurrent transactions can run at the same time.
type Stub func(payload client.Value) (result any, err error)

// Stubs maps the names of participants to their stubs. A participant without a stub accepts every
// branch, but cannot be prepared early, because it has no result.
type Stubs map[string]Stub

// Returns makes a stub that accepts every branch with the same result.
func Returns(result any) Stub {
	return func(client.Value) (any, error) { return result, nil }
}

// Declines makes a stub that rejects every branch permanently, like a declined card.
func Declines(reason string) Stub {
	return func(client.Value) (any, error) { return nil, &Decline{Reason: reason} }
}

// A Decline is a stub's no vote. Its fields become those of the [client.AbortReason].
type Decline struct {
	Reason string
	Retry  bool
	Values any // encoded with encoding/json unless it is nil
}

func (d *Decline) Error() string { return d.Reason }

// A Branch is a payload that the application has added, prepared or submitted.
type Branch struct {
	Participant string
	Payload     client.Value
}

// A Transaction is the record of one simulated transaction.
type Transaction struct {
	TxID, Key string
	Outcome   client.Outcome
	Labels    map[string]string
	Branches  []Branch // in the order in which they were added, without the external ones
}

// A Simulation is a client together with the record of its transactions. Pass Client to the code
// under test. It is safe for concurrent use.
type Simulation struct {
	*client.Client

	// These are set once by Simulate.
	node    *node
	server  *grpc.Server
	serving sync.WaitGroup
}

// bufferBytes is the capacity of the connection in memory. A larger message is written in parts.
const bufferBytes = 64 << 10

// Simulate starts a simulation, which opens no port. The caller must call Close.
func Simulate(stubs Stubs) *Simulation {
	s := &Simulation{node: newNode(maps.Clone(stubs)), server: grpc.NewServer(grpc.WaitForHandlers(true))}
	decreev1.RegisterTransactionsServer(s.server, s.node)
	healthv1.RegisterHealthServer(s.server, health.NewServer())
	listener := bufconn.Listen(bufferBytes)
	s.serving.Go(func() { _ = s.server.Serve(listener) }) // It fails only if Close came first.

	dial := grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return listener.DialContext(ctx) })
	var err error
	if s.Client, err = client.New(client.Config{Endpoints: []string{"simulation:1"}, DialOptions: []grpc.DialOption{dial}}); err != nil {
		panic(err) // The configuration is constant.
	}
	return s
}

// Close closes the client, and waits for the stubs that are running. The record stays readable.
func (s *Simulation) Close() error {
	err := s.Client.Close()
	s.server.Stop()
	s.serving.Wait()
	return err
}

// Transactions returns every transaction so far, in the order in which they began. A replayed key
// adds none.
func (s *Simulation) Transactions() []Transaction {
	s.node.mu.Lock()
	defer s.node.mu.Unlock()
	var all []Transaction
	for _, t := range s.node.begun {
		all = append(all, Transaction{
			TxID: t.txid, Key: t.key, Outcome: client.Outcome(t.result.GetOutcome()),
			Labels: maps.Clone(t.labels), Branches: t.payloads(),
		})
	}
	return all
}

// Committed returns the branches of the committed transactions, in the order of the commits.
func (s *Simulation) Committed() []Branch {
	s.node.mu.Lock()
	defer s.node.mu.Unlock()
	return slices.Clone(s.node.committed)
}
