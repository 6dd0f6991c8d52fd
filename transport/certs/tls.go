package certs

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"

	"google.golang.org/grpc/credentials"
)

// Server is TLS for a listener that accepts connections with and without a client certificate;
// one that is shown must be valid. protocols are the application protocols, such as "h2".
func (s *Source) Server(protocols ...string) *tls.Config {
	return s.server(tls.VerifyClientCertIfGiven, nil, protocols)
}

// ServerForNodes is Server that accepts only nodes' certificates.
func (s *Source) ServerForNodes(protocols ...string) *tls.Config {
	return s.server(tls.RequireAndVerifyClientCert, nodesOnly, protocols)
}

func (s *Source) server(auth tls.ClientAuthType, verify func(tls.ConnectionState) error, protocols []string) *tls.Config {
	of := func(h *contents) *tls.Config {
		return &tls.Config{
			MinVersion:       tls.VersionTLS13,
			Certificates:     h.pair,
			ClientCAs:        h.pool,
			ClientAuth:       auth,
			VerifyConnection: verify,
			NextProtos:       protocols,
			// A resumed session would outlive the proof of its identity.
			SessionTicketsDisabled: true,
		}
	}
	outer := of(s.reread())
	outer.GetConfigForClient = func(*tls.ClientHelloInfo) (*tls.Config, error) { return of(s.reread()), nil }
	return outer
}

// Client is TLS to a server whose certificate names the dialled host, or serverName where that
// is set. Call it for each connection, since certificates are replaced.
func (s *Source) Client(serverName string) *tls.Config {
	h := s.reread()
	return &tls.Config{
		MinVersion:       tls.VersionTLS13,
		RootCAs:          h.pool,
		Certificates:     h.pair,
		ServerName:       serverName,
		VerifyConnection: refuseNonNode,
	}
}

// Peer is TLS from one node to another. The other must show a node's certificate, but not one
// for the dialled address: addresses come from the list of members and may be translated, and
// whoever has a node's key is a node anywhere. Call it for each connection.
func (s *Source) Peer(protocols ...string) *tls.Config {
	h := s.reread()
	return &tls.Config{
		MinVersion:         tls.VersionTLS13,
		Certificates:       h.pair,
		NextProtos:         protocols,
		InsecureSkipVerify: true, // all but the host's name is verified below
		VerifyConnection: func(c tls.ConnectionState) error {
			if err := verify(h.pool, c.PeerCertificates, x509.ExtKeyUsageServerAuth); err != nil {
				return err
			}
			return nodesOnly(c)
		},
	}
}

// verify verifies a chain as package tls does, except for the host's name.
func verify(pool *x509.CertPool, chain []*x509.Certificate, use x509.ExtKeyUsage) error {
	between := x509.NewCertPool()
	for _, c := range chain[1:] {
		between.AddCert(c)
	}
	_, err := chain[0].Verify(x509.VerifyOptions{Roots: pool, Intermediates: between, KeyUsages: []x509.ExtKeyUsage{use}})
	return err
}

// nodesOnly refuses a connection whose other end has a valid certificate and is no node.
func nodesOnly(c tls.ConnectionState) error {
	who, err := Of(c.PeerCertificates[0])
	if err == nil && who.Role != Node {
		err = fmt.Errorf("it presented the certificate of %s", who)
	}
	if err != nil {
		return fmt.Errorf("the peer is not a node: %w", err)
	}
	return nil
}

// refuseNonNode refuses a server whose certificate names another role than node. A certificate
// without a role is judged by its host's name alone.
func refuseNonNode(c tls.ConnectionState) error {
	who, err := Of(c.PeerCertificates[0])
	if err == nil && who.Role != Node {
		return fmt.Errorf("the server is not a node: it presented the certificate of %s", who)
	}
	return nil
}

// Network connects the nodes' Raft ports by mutual TLS, with nodes' certificates. It has the
// methods of cluster.Network.
type Network struct{ Source *Source }

// Listen listens on TCP. The handshake is made at a connection's first use.
func (n Network) Listen(address string) (net.Listener, error) {
	l, err := net.Listen("tcp", address)
	if err != nil {
		return nil, err
	}
	return tls.NewListener(l, n.Source.ServerForNodes()), nil
}

// Dial connects, and has made the handshake when it returns.
func (n Network) Dial(ctx context.Context, address string) (net.Conn, error) {
	d := tls.Dialer{Config: n.Source.Peer()}
	conn, err := d.DialContext(ctx, "tcp", address)
	return conn, Explain(err)
}

// Explain adds to a TLS error that the peer does not speak TLS, where that is the cause.
func Explain(err error) error {
	if _, ok := errors.AsType[tls.RecordHeaderError](err); ok {
		return fmt.Errorf("the peer does not speak TLS: %w", err)
	}
	return err
}

// DialGRPC are gRPC credentials for a client's connections. Each connection uses the files
// as they are then.
func (s *Source) DialGRPC() credentials.TransportCredentials {
	return perHandshake{func() *tls.Config { return s.Client("") }}
}

// DialPeerGRPC are those of a node's connections to another.
func (s *Source) DialPeerGRPC() credentials.TransportCredentials {
	return perHandshake{func() *tls.Config { return s.Peer() }}
}

// perHandshake makes its configuration anew for each handshake.
type perHandshake struct{ config func() *tls.Config }

func (f perHandshake) ClientHandshake(ctx context.Context, authority string, conn net.Conn) (net.Conn, credentials.AuthInfo, error) {
	secured, info, err := credentials.NewTLS(f.config()).ClientHandshake(ctx, authority, conn)
	return secured, info, Explain(err)
}

func (f perHandshake) ServerHandshake(net.Conn) (net.Conn, credentials.AuthInfo, error) {
	return nil, nil, errors.New("client credentials cannot be used by a server")
}

func (f perHandshake) Info() credentials.ProtocolInfo {
	return credentials.ProtocolInfo{SecurityProtocol: "tls"}
}

func (f perHandshake) Clone() credentials.TransportCredentials { return f }

func (f perHandshake) OverrideServerName(string) error {
	return errors.New("set the server name with grpc.WithAuthority")
}
