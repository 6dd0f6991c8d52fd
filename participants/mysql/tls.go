package mysql

import (
	"bytes"
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net"
	"slices"
	"strings"

	"github.com/go-sql-driver/mysql"

	"github.com/decree-tx/decree/participants/input"
)

// maxPEM is far above the size of a bundle with every public certificate authority.
const maxPEM = 4 << 20

var errCleartextPassword = errors.New("the DSN has allowCleartextPasswords but does not require TLS, so any server at its address would receive the password:" +
	" add ssl-mode=VERIFY_IDENTITY, or take this risk with ssl-mode=REQUIRED or DISABLED")

// tlsOptions are the TLS options of MySQL's own clients, which the client library does not know.
type tlsOptions struct{ mode, ca, cert, key string }

// takeTLSOptions removes the TLS options from a DSN's parameters.
func takeTLSOptions(parameters map[string]string) (o tlsOptions, err error) {
	fields := map[string]*string{"sslmode": &o.mode, "sslca": &o.ca, "sslcert": &o.cert, "sslkey": &o.key}
	for _, name := range slices.Sorted(maps.Keys(parameters)) {
		field, ok := fields[plainName(name)]
		if !ok {
			continue
		}
		// An unset variable in a template must not turn verification off.
		if *field = parameters[name]; *field == "" {
			return o, fmt.Errorf("DSN parameter %s is empty", name)
		}
		delete(parameters, name)
	}
	o.mode = strings.ToUpper(o.mode)
	switch o.mode {
	case "DISABLED", "PREFERRED", "REQUIRED", "VERIFY_CA", "VERIFY_IDENTITY":
	case "":
		if o.ca != "" {
			o.mode = "VERIFY_CA"
		} else if o.cert != "" {
			o.mode = "REQUIRED"
		}
	default:
		return o, errors.New("DSN parameter ssl-mode must be DISABLED, PREFERRED, REQUIRED, VERIFY_CA or VERIFY_IDENTITY")
	}
	if o.key != "" && o.cert == "" {
		return o, errors.New("DSN parameter ssl-key also needs ssl-cert")
	}
	return o, nil
}

// configureTLS applies the DSN's TLS options. It reads their files on every call, so each new
// connection uses the current ones. The library's own parameter, tls, takes precedence over ssl-mode.
func configureTLS(cfg *mysql.Config) error {
	o, err := takeTLSOptions(cfg.Params)
	if err != nil {
		return err
	}
	if cfg.TLSConfig == "" {
		o.setMode(cfg)
	}
	if cfg.TLS == nil {
		return nil
	}
	if o.ca != "" {
		authorities, err := readPEM("ssl-ca", o.ca)
		if err != nil {
			return err
		}
		cfg.TLS.RootCAs = x509.NewCertPool()
		if !cfg.TLS.RootCAs.AppendCertsFromPEM(authorities) {
			return errors.New("DSN parameter ssl-ca: the file contains no certificate in PEM format")
		}
	}
	if o.cert != "" {
		pair, err := o.clientCertificate()
		if err != nil {
			return err
		}
		cfg.TLS.Certificates = []tls.Certificate{pair}
	}
	return nil
}

func (o tlsOptions) setMode(cfg *mysql.Config) {
	switch {
	case o.mode == "DISABLED", o.mode == "" && cfg.Net == "unix": // As in the mysql client, a socket needs no encryption.
	case o.mode == "PREFERRED", o.mode == "":
		cfg.TLS, cfg.AllowFallbackToPlaintext = &tls.Config{InsecureSkipVerify: true}, true
	case o.mode == "REQUIRED":
		cfg.TLS = &tls.Config{InsecureSkipVerify: true}
	case o.mode == "VERIFY_CA" && o.ca != "":
		settings := &tls.Config{InsecureSkipVerify: true} // crypto/tls cannot skip only the host name
		settings.VerifyConnection = func(s tls.ConnectionState) error { return verifyChain(s.PeerCertificates, settings.RootCAs) }
		cfg.TLS = settings
	default:
		// Without ssl-ca, VERIFY_CA checks the name too, because anyone can get a certificate from
		// one of the system's authorities.
		host, _, _ := net.SplitHostPort(cfg.Addr) // a socket has no name, so its handshake fails
		cfg.TLS = &tls.Config{ServerName: host}
	}
}

// verifyChain verifies a server's certificates, of which crypto/tls guarantees at least one.
func verifyChain(chain []*x509.Certificate, roots *x509.CertPool) error {
	intermediates := x509.NewCertPool()
	for _, c := range chain[1:] {
		intermediates.AddCert(c)
	}
	if _, err := chain[0].Verify(x509.VerifyOptions{Roots: roots, Intermediates: intermediates}); err != nil {
		return fmt.Errorf("verify the server's certificate against ssl-ca: %w", err)
	}
	return nil
}

func (o tlsOptions) clientCertificate() (tls.Certificate, error) {
	certificate, err := readPEM("ssl-cert", o.cert)
	if err != nil {
		return tls.Certificate{}, err
	}
	key, err := readPEM("ssl-key", cmp.Or(o.key, o.cert))
	if err != nil {
		return tls.Certificate{}, err
	}
	pair, err := tls.X509KeyPair(certificate, key)
	switch {
	case err == nil:
		return pair, nil
	case bytes.Contains(key, []byte("ENCRYPTED")):
		return pair, errors.New("DSN parameter ssl-key: the key is encrypted: remove its passphrase with openssl pkey")
	case o.key == "" && !bytes.Contains(key, []byte("PRIVATE KEY")):
		return pair, errors.New("DSN parameter ssl-cert: the file contains no private key: add ssl-key, or use ssl-ca if this is the server's authority")
	}
	return pair, fmt.Errorf("DSN parameters ssl-cert and ssl-key: %w", err)
}

// readPEM reads the file that a parameter names. Its errors omit the path, which is part of the DSN.
func readPEM(parameter, path string) ([]byte, error) {
	text, err := input.ReadFile(path, maxPEM)
	if failed, ok := errors.AsType[*fs.PathError](err); ok {
		return nil, fmt.Errorf("DSN parameter %s: cannot read the file on this node: %w", parameter, failed.Err)
	} else if err != nil {
		return nil, fmt.Errorf("DSN parameter %s: the file is larger than %d bytes", parameter, maxPEM)
	}
	return input.Lines(text), nil
}
