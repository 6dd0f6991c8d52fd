package httpparticipant

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/remote"
)

// ErrNotSent matches an error of [Conn.Send] if it is certain that no byte of the
// request reached the service, because no connection was ever available for it.
// After any other error, the service may have acted on the request.
var ErrNotSent = errors.New("the request was not sent")

// notSentError matches ErrNotSent and has the text of its cause.
type notSentError struct{ error }

func (e notSentError) Unwrap() []error { return []error{ErrNotSent, e.error} }

// Conn sends requests to one service with the credentials of a [Config] and
// reads complete responses. It returns a redirect instead of following it, and
// does not store cookies. The service driver also uses it.
type Conn struct {
	url  string // without a trailing slash
	pool *pool
}

// Request is an HTTP request for [Conn.Send].
type Request struct {
	Method string
	Path   string // encoded path and query, appended to the service's URL
	// Header is sent unchanged. A GET, and a request with an Idempotency-Key
	// entry, even an empty one, is repeated when a reused connection closes
	// before the response begins, unless Once is set.
	Header http.Header
	// Once guarantees that the request is written at most once. It gets a new
	// connection, so it also cannot be lost on one that the service is just
	// closing for being idle. That costs a handshake for each request.
	Once bool
	// HasToken reports that Header already contains the [Conn.Token] in the
	// place where the service expects it.
	HasToken bool
	Body     []byte
	// Prepare reports that the request may wait for a lock in the service. Such
	// requests use separate connections, so they cannot hold up commits.
	Prepare bool
	Limit   int64 // maximum size of the response body, in bytes
	// Truncate returns a larger response with [Answer.Truncated], instead of an error.
	Truncate bool
}

// Answer is a service's HTTP response.
type Answer struct {
	Status int
	Type   string // the Content-Type header
	Header http.Header
	Body   []byte
	// Repeated reports that the request may have reached the service more than
	// once, so this may not be the response to its first copy.
	Repeated bool
	// Truncated reports that Body is only the first [Request.Limit] bytes.
	Truncated bool
}

// Connect returns a Conn for cfg. It does not wait for the service or for the
// node's credentials. If allow is not nil, it is called for each resolved
// address and can reject it.
func Connect(cfg Config, log hclog.Logger, allow func(netip.Addr) error) *Conn {
	if cfg.exposesToken() {
		log.Warn("the participant's token is sent unencrypted, because its url uses plain http to a remote host")
	}
	return &Conn{url: strings.TrimRight(cfg.URL, "/"), pool: newPool(cfg, log, allow)}
}

// UseDialer makes c open its connections with dial, such as on an in-memory
// network. The address guard does not apply to dial. A nil dial means TCP. Call
// it before any other method.
func (c *Conn) UseDialer(dial func(ctx context.Context, network, address string) (net.Conn, error)) {
	c.pool.dial = dial
}

// Send sends r and reads the whole response. It uses the transport directly,
// because an [http.Client] would follow redirects, store cookies and include
// the URL in errors. See [ErrNotSent] for what an error means.
func (c *Conn) Send(ctx context.Context, r Request) (Answer, error) {
	// The transport reports each connection before it writes the request to it.
	var connections atomic.Int32
	answer, err := c.send(httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
		GotConn: func(httptrace.GotConnInfo) { connections.Add(1) },
	}), r)
	if err != nil && connections.Load() == 0 {
		return Answer{}, notSentError{err}
	}
	if err != nil {
		// net/http quotes a malformed response, which can repeat the request.
		if before, rest, ok := strings.Cut(err.Error(), `"`); ok {
			err = &printableError{before + participants.Quote(`"`+rest), err}
		}
	}
	answer.Repeated = connections.Load() > 1
	return answer, err
}

func (c *Conn) send(ctx context.Context, r Request) (Answer, error) {
	transport, token, err := c.pool.route(lane{prepare: r.Prepare, once: r.Once})
	if err != nil {
		return Answer{}, err
	}
	request, err := http.NewRequestWithContext(ctx, r.Method, c.url+r.Path, bytes.NewReader(r.Body))
	if err != nil {
		return Answer{}, err
	}
	if r.Header != nil {
		request.Header = r.Header
	}
	request.Header.Set("User-Agent", userAgent)
	if token != "" && !r.HasToken {
		request.Header.Set("Authorization", "Bearer "+token)
	}
	response, err := transport.RoundTrip(request)
	if err != nil {
		return Answer{}, printable(remote.ExplainTLS(err))
	}
	defer response.Body.Close() // An error from Close does not affect the data that was read.
	content, err := io.ReadAll(io.LimitReader(response.Body, r.Limit+1))
	if err != nil {
		return Answer{}, fmt.Errorf("the response was truncated: %w", printable(err))
	}
	answer := Answer{Status: response.StatusCode, Type: response.Header.Get("Content-Type"), Header: response.Header, Body: content}
	if int64(len(content)) > r.Limit {
		if !r.Truncate {
			return Answer{}, fmt.Errorf("the response is larger than %d bytes", r.Limit)
		}
		answer.Body, answer.Truncated = content[:r.Limit], true
	}
	return answer, nil
}

// Client returns a client for requests to other URLs on the service's behalf,
// such as an OAuth2 token URL. It uses the same address guard, proxy, authorities
// and client certificate as [Conn.Send]. It does not send the token or follow
// redirects, and ServerName applies only to the service's own host. The caller
// validates the URL and limits the time and size of the response.
func (c *Conn) Client() *http.Client {
	return &http.Client{
		Transport:     sideTransport{c},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
}

// sideTransport is the transport of [Conn.Client].
type sideTransport struct{ conn *Conn }

func (s sideTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	own, err := url.Parse(s.conn.url)
	var transport *http.Transport
	if err == nil {
		// Such requests are rare, so their connections are not worth keeping.
		transport, _, err = s.conn.pool.route(lane{once: true, otherHost: !strings.EqualFold(own.Hostname(), r.URL.Hostname())})
	}
	if err != nil {
		if r.Body != nil {
			r.Body.Close() // a RoundTripper must close the body
		}
		return nil, err
	}
	return transport.RoundTrip(r)
}

// Token returns the current value of the configured token, or "" if none is
// configured.
func (c *Conn) Token() (string, error) {
	_, token, err := c.pool.route(lane{})
	return token, err
}

// Reach checks that it can connect to the service, including the TLS handshake
// and any proxy. It sends no request.
func (c *Conn) Reach(ctx context.Context) error {
	transport, _, err := c.pool.route(lane{})
	if err != nil {
		return err
	}
	u, err := url.Parse(c.url)
	if err != nil {
		return err
	}
	port := u.Port()
	if port == "" {
		port = map[string]string{"http": "80", "https": "443"}[u.Scheme]
	}
	// With TLS 1.3, a server rejects the client's certificate only after the client
	// has finished the handshake, so it takes a read to notice.
	var askedForCertificate atomic.Bool
	transport = transport.Clone()
	transport.MaxConnsPerHost = 0 // with a limit, net/http panics when a ClientConn closes
	offered := append(slices.Clone(transport.TLSClientConfig.Certificates), tls.Certificate{})
	transport.TLSClientConfig.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
		askedForCertificate.Store(true)
		return &offered[0], nil
	}
	conn, err := transport.NewClientConn(ctx, u.Scheme, net.JoinHostPort(u.Hostname(), port))
	if err != nil {
		return printable(remote.ExplainTLS(err))
	}
	defer conn.Close()
	if askedForCertificate.Load() && closesSoon(ctx, conn) {
		return errors.New("the service asked for a client certificate and then closed the connection: set certificate and key to one that it trusts")
	}
	return nil
}

// rejectionWait is how long Reach waits for a server to reject a client
// certificate. It allows for a round trip between continents.
const rejectionWait = 500 * time.Millisecond

// closesSoon reports whether the peer closes conn within rejectionWait.
func closesSoon(ctx context.Context, conn *http.ClientConn) bool {
	ctx, cancel := context.WithTimeout(ctx, rejectionWait)
	defer cancel()
	conn.SetStateHook(func(conn *http.ClientConn) {
		if conn.Err() != nil {
			cancel()
		}
	})
	if conn.Err() == nil {
		<-ctx.Done()
	}
	return conn.Err() != nil
}

// Close closes idle connections. It must not be called while a request is in
// progress, and no request may follow it.
func (c *Conn) Close() { c.pool.close() }
