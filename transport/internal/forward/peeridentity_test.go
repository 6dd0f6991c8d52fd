package forward

import (
	"context"
	"net"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/health"
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/participants/loopback/ports"
	"github.com/decree-tx/decree/participants/participanttest/poll"
)

// serveMember serves the health service of n1, which has learned these process IDs.
func serveMember(t *testing.T, processes map[string]string) (server *grpc.Server, address string) {
	l, err := net.Listen("tcp", ports.ForTest(t))
	if err != nil {
		t.Fatal(err)
	}
	server = grpc.NewServer()
	node := &fakeNode{id: "n1", processes: processes}
	healthv1.RegisterHealthServer(server, IdentifyingHealth(health.NewServer(), node, func(context.Context) {}))
	go server.Serve(l)
	t.Cleanup(server.Stop)
	return server, l.Addr().String()
}

// routerTo returns the router of n2, which finds n1 at an address.
func routerTo(t *testing.T, address string, processes map[string]string) *Router {
	r := New(Config{Node: &fakeNode{id: "n2", address: address, processes: processes}, MaxMessageBytes: 1 << 20})
	t.Cleanup(r.Close)
	return r
}

var ours = map[string]string{"n1": "a", "n2": "b"}

func TestCallsAreForwardedOnlyToTheMembersProcess(t *testing.T) {
	for name, tt := range map[string]struct {
		sender, responder map[string]string
		connects          bool
	}{
		"the member":                      {ours, ours, true},
		"another cluster":                 {ours, map[string]string{"n1": "x", "n2": "y"}, false},
		"a node that knows no members":    {ours, nil, false},
		"a second process of the member":  {ours, map[string]string{"n1": "x", "n2": "b"}, false},
		"from a second process of a node": {map[string]string{"n1": "a", "n2": "y"}, ours, false},
	} {
		t.Run(name, func(t *testing.T) {
			_, address := serveMember(t, tt.responder)
			router := routerTo(t, address, tt.sender)
			var err error
			poll.Until(t, "the connection is accepted or refused", func() bool {
				_, err = router.ConnectLeader(t.Context(), cluster.Peer{ID: "n1", RaftAddress: "raft-n1"})
				return err == nil || strings.Contains(err.Error(), cluster.ErrWrongNode.Error())
			})
			if (err == nil) != tt.connects {
				t.Errorf("got %v, want connected = %t", err, tt.connects)
			}
		})
	}
}

func TestAPeerConnectionDoesNotMoveToTheNextOwnerOfItsAddress(t *testing.T) {
	first, address := serveMember(t, ours)
	router := routerTo(t, address, ours)
	var conn *grpc.ClientConn
	poll.Until(t, "n2 connects", func() bool {
		conn, _ = router.ConnectLeader(t.Context(), cluster.Peer{ID: "n1", RaftAddress: "raft-n1"})
		return conn != nil
	})
	first.Stop()
	conn.WaitForStateChange(t.Context(), connectivity.Ready)
	l, err := net.Listen("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	next := grpc.NewServer()
	defer next.Stop()
	go next.Serve(l)
	if ready(t.Context(), conn) == nil {
		t.Error("the connection was made again without a check")
	}
}
