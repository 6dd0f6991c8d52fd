package remote

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"strings"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/input"
)

// References name the PEM files that secure a connection. Each may be empty.
type References struct {
	CA, Certificate, Key participants.Reference
}

// Validate reports everything that is wrong with the references.
func (r References) Validate() (problems []error) {
	for name, reference := range map[string]participants.Reference{"ca": r.CA, "certificate": r.Certificate, "key": r.Key} {
		if reference == "" {
			continue
		}
		if err := reference.Validate(); err != nil {
			problems = append(problems, fmt.Errorf("%s: %w", name, err))
		}
	}
	if (r.Certificate == "") != (r.Key == "") {
		problems = append(problems, errors.New("certificate and key must be set together"))
	}
	return problems
}

// PEM holds the contents of the files in References.
type PEM struct{ CA, Certificate, Key string }

// Resolve reads the referenced data. Its errors never contain a secret.
func (r References) Resolve() (PEM, error) {
	var p PEM
	var problems []error
	for _, f := range []struct {
		field string
		from  participants.Reference
		into  *string
	}{{"ca", r.CA, &p.CA}, {"certificate", r.Certificate, &p.Certificate}, {"key", r.Key, &p.Key}} {
		if f.from == "" {
			continue
		}
		var err error
		if *f.into, err = f.from.Resolve(); err != nil {
			problems = append(problems, fmt.Errorf("%s: %w", f.field, err))
		}
	}
	return p, errors.Join(problems...)
}

// TLS returns the settings for connections secured with p, which r has resolved to. It allows TLS 1.3,
// and TLS 1.2 with forward secrecy and authenticated encryption.
// Its errors name references only.
func (r References) TLS(p PEM) (*tls.Config, error) {
	cfg := &tls.Config{MinVersion: tls.VersionTLS12, CipherSuites: []uint16{
		tls.TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256, tls.TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
		tls.TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384, tls.TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384,
		tls.TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256, tls.TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
	}}
	if p.CA != "" {
		cfg.RootCAs = x509.NewCertPool()
		if !cfg.RootCAs.AppendCertsFromPEM(input.Lines([]byte(p.CA))) {
			return nil, fmt.Errorf("ca: %s contains no PEM certificate", r.CA)
		}
	}
	if p.Certificate != "" {
		pair, err := tls.X509KeyPair(input.Lines([]byte(p.Certificate)), input.Lines([]byte(p.Key)))
		if err != nil {
			return nil, fmt.Errorf("certificate %s and key %s: %w", r.Certificate, r.Key, err)
		}
		cfg.Certificates = []tls.Certificate{pair}
	}
	return cfg, nil
}

// CheckLocal returns an error unless this node can resolve every reference in a driver's configuration, and
// can build TLS settings from r.
func (r References) CheckLocal(config any) error {
	if err := participants.CheckReferences(config); err != nil {
		return err
	}
	pem, err := r.Resolve()
	if err == nil {
		_, err = r.TLS(pem)
	}
	return err
}

// ExplainTLS adds what to check to the error of a failed TLS handshake. It returns any other error,
// and nil, unchanged.
func ExplainTLS(err error) error {
	if err == nil {
		return nil
	}
	var advice string
	// crypto/tls has no exported type for the alerts that a peer sends over TCP.
	switch text := err.Error(); {
	case errors.As(err, new(x509.UnknownAuthorityError)):
		advice = "set ca to the authority that signed the server's certificate"
	case errors.As(err, new(x509.HostnameError)):
		advice = "connect to a name in the server's certificate, or set server_name (authority for grpc)"
	case errors.As(err, new(x509.CertificateInvalidError)):
		advice = "check the server's certificate and this node's clock"
	case errors.As(err, new(tls.RecordHeaderError)):
		advice = "the server does not support TLS on this port"
	case strings.Contains(text, "tls: ") && strings.Contains(text, "protocol version"):
		advice = "the server must support TLS 1.2 or 1.3"
	case strings.Contains(text, "tls: handshake failure"), strings.Contains(text, "tls: insufficient security"):
		advice = "the server may require a client certificate; with TLS 1.2 it must support ECDHE with AES-GCM or ChaCha20"
	case strings.Contains(text, "remote error: tls: ") && strings.Contains(text, "certificate"):
		advice = "set certificate and key to a client certificate that the server trusts"
	default:
		return err
	}
	return fmt.Errorf("%w (%s)", err, advice)
}

// RereadLog logs once when reloading credentials starts to fail, and once when it recovers.
type RereadLog struct {
	failure string // the last error, or "" after a success
}

// Report logs the outcome of a reading, if it differs from the last one. A failure before the
// first success is not logged: the caller returns it.
func (r *RereadLog) Report(log hclog.Logger, err error, readBefore bool) {
	text := ""
	if err != nil {
		text = err.Error()
	}
	switch {
	case text == r.failure:
	case err != nil && readBefore:
		log.Warn("failed to reload credentials; still using the previous ones", "error", err)
	case err == nil:
		log.Info("credentials reloaded successfully")
	}
	r.failure = text
}
