package cli

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/decree-tx/decree/cmd/internal/config"
	"github.com/decree-tx/decree/transport/certs"
)

// probeTimeout bounds the TLS handshakes that decide whether the default context applies.
const probeTimeout = 2 * time.Second

// errPlaintext means that an endpoint does not use TLS.
var errPlaintext = errors.New("the endpoint does not use TLS")

// unreachableError means that no handshake took place, so nothing is known about the endpoint.
type unreachableError struct{ error }

// belongsTo reports whether endpoints that the user gave are nodes of c's cluster. If they are not
// because of a certificate, rejected says what is wrong with it.
//
// It starts a TLS handshake with each endpoint and presents no credentials. The endpoints belong to
// the cluster if c's CA verifies at least one of them and none uses plaintext. If none can be reached,
// for example during a restart, they belong to it if c lists them all.
//
// The result only selects the settings. The client verifies each of its own connections against the
// CA again, and never falls back to plaintext.
func belongsTo(ctx context.Context, c config.Context, endpoints []string) (belongs bool, rejected error) {
	if c.CA == "" && c.Cert == "" && c.TokenFile == "" {
		return false, nil
	}
	unlisted := func(endpoint string) bool {
		return !slices.ContainsFunc(c.Endpoints, func(saved string) bool { return hostPort(saved) == hostPort(endpoint) })
	}
	allListed := !slices.ContainsFunc(endpoints, unlisted)
	source, err := certs.Open(certs.Files{CA: c.CA}, nil)
	switch {
	case err != nil, slices.ContainsFunc(endpoints, func(e string) bool { return strings.HasPrefix(strings.ToLower(e), "http://") }):
		return false, nil
	case c.CA == "" && !allListed: // The system's CAs vouch for every public server.
		return false, nil
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	results := make(chan error, len(endpoints))
	for _, endpoint := range endpoints {
		go func() { results <- handshake(ctx, source, hostPort(endpoint), unlisted(endpoint)) }()
	}
	verified, plaintext := false, false
	for range endpoints {
		err := <-results
		_, unreachable := errors.AsType[unreachableError](err)
		switch {
		case err == nil:
			verified = true
		case errors.Is(err, errPlaintext):
			plaintext = true
		case !unreachable:
			rejected = err
		}
		if plaintext || verified && allListed {
			cancel() // Do not wait for nodes that are down.
		}
	}
	switch {
	case plaintext:
		return false, nil
	case verified:
		return true, nil
	default:
		return allListed && rejected == nil, rejected
	}
}

// handshake returns nil if source's CA verifies the server at address. With nodeOnly, the certificate
// must also be a node's, because a company's CA may vouch for unrelated servers too.
func handshake(ctx context.Context, source *certs.Source, address string, nodeOnly bool) error {
	dialer := tls.Dialer{Config: source.Client("")}
	dialer.Config.NextProtos = []string{"h2"}
	conn, err := dialer.DialContext(ctx, "tcp", address)
	if _, plain := errors.AsType[tls.RecordHeaderError](err); plain {
		return errPlaintext
	}
	if _, invalid := errors.AsType[*tls.CertificateVerificationError](err); invalid {
		return fmt.Errorf("%s: %w", address, err)
	}
	if err != nil {
		return unreachableError{err}
	}
	defer conn.Close()
	who, err := certs.Of(conn.(*tls.Conn).ConnectionState().PeerCertificates[0])
	if nodeOnly && (err != nil || who.Role != certs.Node) {
		return fmt.Errorf("%s is not in the context and does not have a node's certificate", address)
	}
	return nil
}

// hostPort returns the address of an endpoint, which may be an https:// URL.
func hostPort(endpoint string) string {
	endpoint = strings.ToLower(endpoint)
	if u, err := url.Parse(endpoint); err == nil && u.Scheme == "https" && u.Host != "" {
		return net.JoinHostPort(u.Hostname(), cmp.Or(u.Port(), "443"))
	}
	return endpoint
}
