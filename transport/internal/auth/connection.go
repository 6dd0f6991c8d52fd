package auth

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync/atomic"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/peer"

	"github.com/decree-tx/decree/transport/certs"
	"github.com/decree-tx/decree/transport/internal/apierr"
	"github.com/decree-tx/decree/transport/internal/portmux"
)

// ServerCredentials give the gRPC server the result of the handshake that portmux has performed. Every
// connection must be a *portmux.Conn.
func ServerCredentials(secured bool) credentials.TransportCredentials {
	return &serverCredentials{secured}
}

type serverCredentials struct{ secured bool }

// ServerHandshake implements credentials.TransportCredentials.
func (c *serverCredentials) ServerHandshake(conn net.Conn) (net.Conn, credentials.AuthInfo, error) {
	return conn, describeConnection(conn), nil
}

func (c *serverCredentials) ClientHandshake(context.Context, string, net.Conn) (net.Conn, credentials.AuthInfo, error) {
	return nil, nil, errors.New("server credentials cannot be used by a client")
}

func (c *serverCredentials) Info() credentials.ProtocolInfo {
	if !c.secured {
		return insecure.NewCredentials().Info()
	}
	return credentials.ProtocolInfo{SecurityProtocol: "tls"}
}

func (c *serverCredentials) Clone() credentials.TransportCredentials { return c }

func (c *serverCredentials) OverrideServerName(string) error { return nil }

// connectionInfo describes a connection, and what its certificate says about the caller.
type connectionInfo struct {
	credentials.TLSInfo // zero without TLS
	slot                *portmux.Slot
	who                 certs.Identity
	err                 error        // why the certificate gives no identity
	local               net.Addr     // the address at which it arrived
	member              *atomic.Bool // another node has identified itself on it; see MarkMember
}

// connectionKey is the key for the *connectionInfo in an HTTP connection's context.
type connectionKey struct{}

// WithConnection describes a connection once for all of its HTTP requests.
func WithConnection(ctx context.Context, conn net.Conn) context.Context {
	return context.WithValue(ctx, connectionKey{}, new(describeConnection(conn)))
}

// ConnectionOf returns the slot of the connection on which a gRPC or HTTP call arrived.
func ConnectionOf(ctx context.Context) *portmux.Slot { return connectionInfoOf(ctx).slot }

// MarkMember records that a member of the cluster has identified itself on a call's connection. The
// OperatorGate then allows every call on it.
func MarkMember(ctx context.Context) { connectionInfoOf(ctx).member.Store(true) }

func connectionInfoOf(ctx context.Context) connectionInfo {
	if p, ok := peer.FromContext(ctx); ok {
		return p.AuthInfo.(connectionInfo)
	}
	return *ctx.Value(connectionKey{}).(*connectionInfo)
}

// describeConnection reads the certificate that the handshake has verified, if there was one.
func describeConnection(conn net.Conn) (info connectionInfo) {
	accepted := conn.(*portmux.Conn)
	info.slot, info.local, info.member = accepted.Slot, conn.LocalAddr(), new(atomic.Bool)
	state := accepted.TLS
	if state == nil {
		info.SecurityLevel, info.err = credentials.NoSecurity, apierr.ErrUnauthenticated
		return info
	}
	info.State, info.SecurityLevel = *state, credentials.PrivacyAndIntegrity
	if len(state.VerifiedChains) == 0 {
		info.err = fmt.Errorf("%w: present a client certificate signed by this cluster's CA, or send a bearer token", apierr.ErrUnauthenticated)
		return info
	}
	var err error
	if info.who, err = certs.Of(state.VerifiedChains[0][0]); err != nil {
		info.err = fmt.Errorf("%w: %w", apierr.ErrUnauthenticated, err)
	}
	return info
}
