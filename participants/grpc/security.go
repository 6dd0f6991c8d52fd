package grpcparticipant

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"sync"

	"github.com/hashicorp/go-hclog"
	"google.golang.org/grpc/credentials"

	"github.com/decree-tx/decree/participants/remote"
)

// clientCredentials are the TLS credentials of a participant's connections. The certificate files
// are read again for each connection, so that they can be rotated under load. A rotation replaces
// the files one at a time, so the previous configuration stays in use if they are unreadable or do
// not match.
type clientCredentials struct {
	// These fields are set once.
	cfg Config
	log hclog.Logger

	mu      sync.Mutex
	last    *tls.Config      // the last valid configuration, or nil; guarded by mu
	rereads remote.RereadLog // guarded by mu
}

// ClientHandshake implements credentials.TransportCredentials.
func (s *clientCredentials) ClientHandshake(ctx context.Context, authority string, conn net.Conn) (net.Conn, credentials.AuthInfo, error) {
	cfg, err := s.tlsConfig()
	if err != nil {
		return nil, nil, err
	}
	secured, info, err := credentials.NewTLS(cfg).ClientHandshake(ctx, authority, conn)
	if _, plain := errors.AsType[tls.RecordHeaderError](err); plain {
		return nil, nil, fmt.Errorf("the service does not support TLS: %w", err)
	}
	return secured, info, remote.ExplainTLS(err)
}

func (s *clientCredentials) tlsConfig() (*tls.Config, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	references := s.cfg.references()
	pem, err := references.Resolve()
	var cfg *tls.Config
	if err == nil {
		cfg, err = references.TLS(pem)
	}
	s.rereads.Report(s.log, err, s.last != nil)
	if err == nil {
		s.last = cfg
	} else if s.last == nil {
		return nil, err
	}
	return s.last.Clone(), nil
}

func (c Config) references() remote.References {
	return remote.References{CA: c.CA, Certificate: c.Certificate, Key: c.Key}
}

func (s *clientCredentials) ServerHandshake(net.Conn) (net.Conn, credentials.AuthInfo, error) {
	return nil, nil, errors.New("client credentials cannot be used for a server")
}

func (s *clientCredentials) Info() credentials.ProtocolInfo {
	return credentials.ProtocolInfo{SecurityProtocol: "tls"}
}

func (s *clientCredentials) Clone() credentials.TransportCredentials { return s }

func (s *clientCredentials) OverrideServerName(string) error {
	return errors.New("set the server name with authority instead")
}
