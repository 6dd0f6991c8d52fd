package forward

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync/atomic"

	"google.golang.org/grpc"
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/transport/internal/apierr"
)

// A node's API address can lead to another node, just as its Raft address can, and the leader of another cluster
// would run a forwarded transaction. Node.APIAddress has made both nodes prove their identities and exchange their
// process IDs. The first call on an API connection between nodes is a health check that exchanges those IDs again.
const metadataNode, metadataProcess = "decree-node", "decree-process"

// checkPeer returns nil if conn leads to the member.
func checkPeer(ctx context.Context, node Node, member string, conn *grpc.ClientConn) error {
	ctx, cancel := context.WithTimeout(ctx, 2*addressTimeout) // to connect, and for the call
	defer cancel()
	self := node.Status().ID
	ctx = metadata.NewOutgoingContext(ctx, metadata.Pairs(metadataNode, self, metadataProcess, node.ProcessID(self)))
	var header metadata.MD
	if _, err := healthv1.NewHealthClient(conn).Check(ctx, &healthv1.HealthCheckRequest{}, grpc.Header(&header)); err != nil {
		return errors.New(apierr.Message(err))
	}
	if !slices.Contains(header.Get(metadataProcess), node.ProcessID(member)) {
		return cluster.ErrWrongNode
	}
	return nil
}

// IdentifyingHealth adds to a health service the server's half of the check of a peer. It calls onMember
// with the context of each call on which a member's current process has identified itself.
func IdentifyingHealth(health healthv1.HealthServer, node Node, onMember func(context.Context)) healthv1.HealthServer {
	return identifyingHealth{health, node, onMember}
}

type identifyingHealth struct {
	healthv1.HealthServer
	node     Node
	onMember func(context.Context)
}

// Check adds this node's process ID to the response if the caller is a member's current process.
func (h identifyingHealth) Check(ctx context.Context, req *healthv1.HealthCheckRequest) (*healthv1.HealthCheckResponse, error) {
	from, process := metadata.ValueFromIncomingContext(ctx, metadataNode), metadata.ValueFromIncomingContext(ctx, metadataProcess)
	if len(from) == 1 && len(process) == 1 && process[0] != "" && process[0] == h.node.ProcessID(from[0]) {
		h.onMember(ctx)
		if err := grpc.SetHeader(ctx, metadata.Pairs(metadataProcess, h.node.ProcessID(h.node.Status().ID))); err != nil {
			return nil, err
		}
	}
	return h.HealthServer.Check(ctx, req)
}

// withoutReconnecting limits a grpc.ClientConn to one connection, because another would not have been checked.
func withoutReconnecting() grpc.DialOption {
	var used atomic.Bool
	return grpc.WithContextDialer(func(ctx context.Context, address string) (net.Conn, error) {
		if used.Swap(true) {
			return nil, fmt.Errorf("the connection to %s has ended", address)
		}
		return new(net.Dialer).DialContext(ctx, "tcp", address)
	})
}
