package httpparticipant

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"strings"

	"github.com/hashicorp/go-hclog"
)

// Conn sends requests to one service, with the credentials of a [Config], and reads whole
// answers. It follows no redirect and keeps no cookie. The drivers of services that know nothing
// of decree use it too.
type Conn struct {
	url  string // without a slash at its end
	pool *pool
}

// Request is one that a Conn sends.
type Request struct {
	Method string
	Path   string // with its query, as it is sent; appended to the service's url
	// Header is sent as it is. With an Idempotency-Key, sent or empty, the request is sent again
	// where an idle connection was closed just then.
	Header http.Header
	// HasToken says that Header has the [Conn.Token] where the service wants it.
	HasToken bool
	Body     []byte
	// Prepare says that the service may let the request wait for a lock: it gets a connection
	// that no commit needs.
	Prepare bool
	Limit   int64 // of the answer's body, in bytes
}

// Answer is what the service has sent.
type Answer struct {
	Status int
	Type   string // its Content-Type
	Body   []byte
}

// Connect makes a Conn. It waits neither for the service nor for the node's credentials. allow,
// where it is not nil, can refuse the addresses that names lead to.
func Connect(cfg Config, log hclog.Logger, allow func(netip.Addr) error) *Conn {
	if cfg.exposesToken() {
		log.Warn("the participant's token crosses the network in the clear: its url is plain http to another host")
	}
	return &Conn{url: strings.TrimRight(cfg.URL, "/"), pool: newPool(cfg, log, allow)}
}

// Send sends a request and reads the answer to its end. It goes through the transport alone:
// http.Client would follow redirects, keep cookies, and put the url into its errors.
func (c *Conn) Send(ctx context.Context, r Request) (Answer, error) {
	transport, token, err := c.pool.route(r.Prepare)
	if err != nil {
		return Answer{}, err
	}
	request, err := http.NewRequestWithContext(ctx, r.Method, c.url+r.Path, bytes.NewReader(r.Body))
	if err != nil {
		return Answer{}, err
	}
	request.Header = r.Header
	request.Header.Set("User-Agent", userAgent)
	if token != "" && !r.HasToken {
		request.Header.Set("Authorization", "Bearer "+token)
	}
	response, err := transport.RoundTrip(request)
	if err != nil {
		return Answer{}, printable(err)
	}
	defer response.Body.Close() //nolint:errcheck // what matters was read
	content, err := io.ReadAll(io.LimitReader(response.Body, r.Limit+1))
	if err != nil {
		return Answer{}, fmt.Errorf("the answer was cut short: %w", printable(err))
	}
	if int64(len(content)) > r.Limit {
		return Answer{}, fmt.Errorf("the answer has more than %d bytes", r.Limit)
	}
	return Answer{response.StatusCode, response.Header.Get("Content-Type"), content}, nil
}

// Token is what the configuration's token refers to at present; empty where it has none.
func (c *Conn) Token() (string, error) {
	_, token, err := c.pool.route(false)
	return token, err
}

// Reach connects to the service and asks it nothing.
func (c *Conn) Reach(ctx context.Context) error {
	transport, _, err := c.pool.route(false)
	if err != nil || transport.Proxy != nil {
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
	conn, err := transport.DialContext(ctx, "tcp", net.JoinHostPort(u.Hostname(), port))
	if err != nil {
		return printable(err)
	}
	return conn.Close()
}

// Close gives idle connections back. No request is under way or follows.
func (c *Conn) Close() { c.pool.close() }
