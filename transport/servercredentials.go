package transport

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"github.com/hashicorp/go-hclog"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/test/bufconn"

	"github.com/decree-tx/decree/transport/certs"
)

// serverCredentials are those of the gRPC server: TLS for connections from outside, and
// none for the gateway's, which stay in this process.
type serverCredentials struct {
	tls *tls.Config // nil is plain text
	log hclog.Logger
}

func newServerCredentials(s Security, log hclog.Logger) *serverCredentials {
	if s.Certificates == nil {
		return &serverCredentials{log: log}
	}
	return &serverCredentials{tls: s.Certificates.Server("h2"), log: log}
}

// ServerHandshake implements credentials.TransportCredentials.
func (c *serverCredentials) ServerHandshake(conn net.Conn) (net.Conn, credentials.AuthInfo, error) {
	private := credentials.CommonAuthInfo{SecurityLevel: credentials.PrivacyAndIntegrity}
	if _, ok := conn.(gatewayConn); ok {
		return conn, gatewayInfo{private}, nil
	}
	if c.tls == nil {
		return insecure.NewCredentials().ServerHandshake(conn)
	}
	secured := tls.Server(conn, c.tls)
	if err := secured.Handshake(); err != nil { // the server has set a deadline
		if plain, ok := errors.AsType[tls.RecordHeaderError](err); ok && plain.Conn != nil {
			answerPlain(plain.Conn)
		}
		c.log.Debug("rejected a connection", "from", conn.RemoteAddr(), "error", err)
		return nil, nil, fmt.Errorf("handshake with %s: %w", conn.RemoteAddr(), err)
	}
	info := readCertificate(secured.ConnectionState())
	info.TLSInfo = credentials.TLSInfo{State: secured.ConnectionState(), CommonAuthInfo: private}
	return secured, info, nil
}

func (c *serverCredentials) ClientHandshake(context.Context, string, net.Conn) (net.Conn, credentials.AuthInfo, error) {
	return nil, nil, errors.New("server credentials cannot be used by a client")
}

func (c *serverCredentials) Info() credentials.ProtocolInfo {
	if c.tls == nil {
		return insecure.NewCredentials().Info()
	}
	return credentials.ProtocolInfo{SecurityProtocol: "tls"}
}

func (c *serverCredentials) Clone() credentials.TransportCredentials { return c }

func (c *serverCredentials) OverrideServerName(string) error { return nil }

// gatewayInfo marks a connection of the gateway's, which only this process can make.
type gatewayInfo struct{ credentials.CommonAuthInfo }

func (gatewayInfo) AuthType() string { return "gateway" }

// certificateInfo is what a connection's certificate says about the caller.
type certificateInfo struct {
	credentials.TLSInfo
	who certs.Identity
	err error // why it names nobody
}

// readCertificate reads the certificate that the handshake has verified.
func readCertificate(state tls.ConnectionState) (info certificateInfo) {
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

const (
	// plainAnswer is for whoever speaks plain text to a port that speaks TLS. gRPC clients
	// show that it is HTTP/1.1, and the SDK knows what that means.
	plainAnswer = "HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain\r\nConnection: close\r\n\r\n" +
		"This port speaks TLS. Connect with the cluster's CA certificate (--ca, DECREE_CA).\n"
	// plainTimeout bounds sending it, and plainBytes what the caller may go on to send.
	plainTimeout = time.Second
	plainBytes   = 64 << 10
)

// answerPlain sends plainAnswer, and reads on until the caller stops: closing a connection
// with unread data would discard the answer.
func answerPlain(conn net.Conn) {
	conn.SetDeadline(time.Now().Add(plainTimeout))
	conn.Write([]byte(plainAnswer))
	if half, ok := conn.(interface{ CloseWrite() error }); ok {
		half.CloseWrite()
	}
	io.Copy(io.Discard, io.LimitReader(conn, plainBytes))
}

// gatewayListener marks its connections as the gateway's.
type gatewayListener struct{ *bufconn.Listener }

type gatewayConn struct{ net.Conn }

func (l gatewayListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return gatewayConn{conn}, nil
}
