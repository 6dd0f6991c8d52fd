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

// Server returns the TLS configuration for a listener. A client certificate is optional, but must
// be valid if it is presented. protocols lists the ALPN protocols, such as "h2".
func (s *Source) Server(protocols ...string) *tls.Config {
	return s.server(tls.VerifyClientCertIfGiven, nil, protocols)
}

// ServerForNodes is like Server, but requires a node certificate.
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
			// A resumed session could outlive the certificate that authenticated it.
			SessionTicketsDisabled: true,
		}
	}
	outer := of(s.reread())
	outer.GetConfigForClient = func(*tls.ClientHelloInfo) (*tls.Config, error) { return of(s.reread()), nil }
	return outer
}

// Client returns the TLS configuration for connecting to a server. The server's certificate must
// match serverName or, if that is empty, the dialled host. Call Client for each connection to pick
// up rotated certificates.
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

// Peer returns the TLS configuration for connecting to another node. The peer must present a node
// certificate, but the host name is not checked: member addresses may be translated, and a node's
// key grants the same rights at any address. Call Peer for each connection.
func (s *Source) Peer(protocols ...string) *tls.Config {
	h := s.reread()
	return &tls.Config{
		MinVersion:         tls.VersionTLS13,
		Certificates:       h.pair,
		NextProtos:         protocols,
		InsecureSkipVerify: true, // VerifyConnection checks everything except the host name.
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

// nodesOnly rejects a peer whose verified certificate does not have the node role.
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

// refuseNonNode rejects a server whose certificate has a role other than node. A certificate
// without a role only has to match the host name.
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

// Dial connects and completes the TLS handshake.
func (n Network) Dial(ctx context.Context, address string) (net.Conn, error) {
	d := tls.Dialer{Config: n.Source.Peer()}
	conn, err := d.DialContext(ctx, "tcp", address)
	return conn, Explain(err)
}

// Explain adds a hint to a handshake error if the peer does not use TLS.
func Explain(err error) error {
	if _, ok := errors.AsType[tls.RecordHeaderError](err); ok {
		return fmt.Errorf("the peer does not speak TLS: %w", err)
	}
	return err
}

// DialGRPC returns gRPC credentials for a client. Each new connection uses the current
// certificates.
func (s *Source) DialGRPC() credentials.TransportCredentials {
	return perHandshake{func() *tls.Config { return s.Client("") }}
}

// DialPeerGRPC is like DialGRPC, for connections between nodes.
func (s *Source) DialPeerGRPC() credentials.TransportCredentials {
	return perHandshake{func() *tls.Config { return s.Peer() }}
}

// perHandshake builds a new TLS configuration for each handshake.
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
