package daemon

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/cmd/internal/config"
	"github.com/decree-tx/decree/transport"
	"github.com/decree-tx/decree/transport/access"
	"github.com/decree-tx/decree/transport/certs"
	"github.com/decree-tx/decree/transport/operatortoken"
)

// security holds a node's certificates and the data for authenticating callers. A nil *security
// means that TLS is disabled.
type security struct {
	certificates *certs.Source
	access       *access.File // nil without an access file
}

// openSecurity reads the certificates and the access file, and fails if they are invalid.
func openSecurity(cfg config.Server, log hclog.Logger) (*security, error) {
	if !cfg.Secured() {
		if cfg.Insecure {
			log.Warn("TLS is disabled: anyone who can reach this node can run transactions, and act as a node on its Raft port", "node", cfg.NodeID)
		}
		return nil, nil
	}
	log = log.Named("security")
	var s security
	var problems []error
	var err error
	if s.certificates, err = openCertificates(cfg, log); err != nil {
		problems = append(problems, fmt.Errorf("%s: %w", certificateSettings, err))
	}
	if s.access, err = openAccess(cfg, log); err != nil {
		problems = append(problems, fmt.Errorf("%s: %w", accessSetting, err))
	}
	return &s, errors.Join(problems...)
}

// The settings that errors in the files are reported under.
const (
	certificateSettings = "tls-cert, tls-key and tls-ca"
	accessSetting       = "access-file"
)

func openCertificates(cfg config.Server, log hclog.Logger) (*certs.Source, error) {
	return certs.OpenNode(certs.Files{CA: cfg.TLSCA, Certificate: cfg.TLSCert, Key: cfg.TLSKey}, log)
}

// openAccess returns nil if no access file is configured.
func openAccess(cfg config.Server, log hclog.Logger) (*access.File, error) {
	if cfg.AccessFile == "" {
		return nil, nil
	}
	return access.Open(cfg.AccessFile, log)
}

// ofAPI returns the security settings for the API servers. Without TLS, it creates the operator token if necessary.
func (s *security) ofAPI(cfg config.Server, log hclog.Logger) (transport.Security, error) {
	if s == nil && cfg.AnonymousOperators {
		return transport.Security{Hosts: cfg.Hosts()}, nil
	}
	if s == nil {
		token, err := operatortoken.Open(cfg.DataDir)
		if err == nil {
			log.Info("changes to the cluster need the operator token", "node", cfg.NodeID, "file", token)
		}
		return transport.Security{Hosts: cfg.Hosts(), OperatorToken: token}, err
	}
	return transport.Security{
		Certificates: s.certificates,
		Access:       s.access,
		Limits:       access.Limits{Rate: float64(cfg.LimitRate), InFlight: cfg.LimitInFlight},
	}, nil
}

// network returns the network for Raft traffic, or nil for plain TCP.
func (s *security) network(cfg config.Server, log hclog.Logger) cluster.Network {
	if s != nil {
		return certs.Network{Source: s.certificates}
	}
	if cfg.Insecure || cfg.AnonymousOperators {
		return nil
	}
	own, err := newOwnAccountNetwork(log)
	if err != nil {
		log.Info("this system cannot keep other accounts from using the Raft port, so use TLS if you share it", "node", cfg.NodeID, "error", err)
		return nil
	}
	return own
}

// watch reloads the files every few seconds until stop is called.
func (s *security) watch() (stop func()) {
	if s == nil {
		return func() {}
	}
	ctx, cancel := context.WithCancel(context.Background())
	var work sync.WaitGroup
	work.Go(func() { s.certificates.Watch(ctx) })
	if s.access != nil {
		work.Go(func() { s.access.Watch(ctx) })
	}
	return func() {
		cancel()
		work.Wait()
	}
}

// Reload reloads the certificates and the access file immediately. If a file cannot be read, it
// logs the error and keeps the previous contents.
func (d *Daemon) Reload() {
	if d.security == nil {
		return
	}
	d.logger.Info("reloading the certificates and the access file", "node", d.cfg.NodeID)
	d.security.certificates.Reload()
	if d.security.access != nil {
		d.security.access.Reload()
	}
}

// Certificates returns the node's certificates, or nil if TLS is disabled.
func (d *Daemon) Certificates() *certs.Source {
	if d.security == nil {
		return nil
	}
	return d.security.certificates
}
