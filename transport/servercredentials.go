package transport

import (
	"context"
	"errors"
	"fmt"
	"net"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/decree-tx/decree/transport/certs"
	"github.com/decree-tx/decree/transport/internal/portmux"
)

// serverCredentials give the gRPC server the result of the handshake that portmux has performed.
type serverCredentials struct{ secured bool }

// ServerHandshake implements credentials.TransportCredentials.
func (c *serverCredentials) ServerHandshake(conn net.Conn) (net.Conn, credentials.AuthInfo, error) {
	if !c.secured {
		return insecure.NewCredentials().ServerHandshake(conn)
	}
	return conn, readCertificate(conn), nil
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

// certificateInfo is what a connection's certificate says about the caller.
type certificateInfo struct {
	credentials.TLSInfo
	who certs.Identity
	err error // why the certificate gives no identity
}

// readCertificate reads the certificate that the handshake has verified.
func readCertificate(conn net.Conn) (info certificateInfo) {
	state := conn.(*portmux.Conn).TLS
	info.State, info.SecurityLevel = *state, credentials.PrivacyAndIntegrity
	if len(state.VerifiedChains) == 0 {
		info.err = fmt.Errorf("%w: present a client certificate signed by this cluster's CA, or send a bearer token", errUnauthenticated)
		return info
	}
	var err error
	if info.who, err = certs.Of(state.VerifiedChains[0][0]); err != nil {
		info.err = fmt.Errorf("%w: %w", errUnauthenticated, err)
	}
	return info
}
