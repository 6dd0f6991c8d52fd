package transport

import (
	"net"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/participants/participanttest/poll"
)

// nodeWithProcesses is a node that has learned these process IDs, by member.
type nodeWithProcesses struct {
	Node
	ids map[string]string
}

func (n nodeWithProcesses) ProcessID(member string) string { return n.ids[member] }

func TestCallsAreForwardedOnlyToTheMembersProcess(t *testing.T) {
	ours := map[string]string{"n1": "a", "n2": "b"}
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
			w := &testNetwork{}
			w.serve(t, "n1", func(c *Config) { c.Node = nodeWithProcesses{c.Node, tt.responder} })
			link := newPeerLink(nodeWithProcesses{&fakeNode{id: "n2", network: w}, tt.sender}, 1<<20, Security{})
			defer link.close()
			var err error
			poll.Until(t, "the connection is accepted or refused", func() bool {
				_, err = link.connect(t.Context(), cluster.Peer{ID: "n1", RaftAddress: "raft-n1"})
				return err == nil || strings.Contains(err.Error(), cluster.ErrWrongNode.Error())
			})
			if (err == nil) != tt.connects {
				t.Errorf("got %v, want connected = %t", err, tt.connects)
			}
		})
	}
}

func TestAPeerConnectionDoesNotMoveToTheNextOwnerOfItsAddress(t *testing.T) {
	w := &testNetwork{}
	first := w.serve(t, "n1", nil)
	link := newPeerLink(&fakeNode{id: "n2", network: w}, 1<<20, Security{})
	defer link.close()
	var conn *grpc.ClientConn
	poll.Until(t, "n2 connects", func() bool {
		conn, _ = link.connect(t.Context(), cluster.Peer{ID: "n1", RaftAddress: "raft-n1"})
		return conn != nil
	})
	first.Abort()
	conn.WaitForStateChange(t.Context(), connectivity.Ready)
	l, err := net.Listen("tcp", first.api)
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
