package httpparticipant

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/participants/remote"
)

const (
	// connectTimeout and handshakeTimeout bound an attempt to connect, which outlives the
	// call that began it and may serve the next one.
	connectTimeout   = 5 * time.Second
	handshakeTimeout = 5 * time.Second
	// idleTimeout releases connections after a burst. Most services close idle connections sooner,
	// which is harmless (see client.post).
	idleTimeout = time.Minute
	// TCP keepalive detects a broken idle connection within half a minute, so that later calls do
	// not fail on it.
	keepaliveIdle     = 15 * time.Second
	keepaliveInterval = 5 * time.Second
	keepaliveCount    = 3
	// maxHeader bounds the headers of a response.
	maxHeader = 64 << 10
	// rereadPause is the interval between reloads of the credentials. A new token takes effect
	// within a second, without a file read for each call.
	rereadPause = time.Second
)

// pool holds the connections to the service and their credentials. It reloads the credentials
// periodically while it is in use.
type pool struct {
	// Set once by newPool.
	cfg   Config
	log   hclog.Logger
	allow func(netip.Addr) error // nil allows every address
	// dial replaces the TCP dialer if it is not nil. It is set before the first request.
	dial func(ctx context.Context, network, address string) (net.Conn, error)

	mu sync.Mutex
	// Guarded by mu.
	held     credentials
	security *tls.Config
	lanes    map[lane]*http.Transport // nil until the credentials have been read once
	reread   time.Time                // when to reload the credentials
	rereads  remote.RereadLog
}

// A lane is a class of requests that has its own connections.
type lane struct {
	prepare   bool // see Request.Prepare
	once      bool // see Request.Once
	otherHost bool // not for the service's host, so Config.ServerName does not apply
}

// credentials holds the resolved secrets of a Config. The PEM data is used to open connections, and
// the token is sent with each request.
type credentials struct {
	pem   remote.PEM
	token string
}

func newPool(cfg Config, log hclog.Logger, allow func(netip.Addr) error) *pool {
	return &pool{cfg: cfg, log: log, allow: allow}
}

// route returns the transport for a lane and the current token. Prepares have separate connections,
// because a prepare may wait for a lock that only a commit releases, and that commit must not wait
// for a connection.
//
// If a reload fails, the old credentials stay in use, because a rotation replaces several files one
// at a time.
func (p *pool) route(l lane) (t *http.Transport, token string, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if now := time.Now(); p.lanes == nil || !now.Before(p.reread) {
		p.reread = now.Add(rereadPause)
		err := p.read()
		p.rereads.Report(p.log, err, p.lanes != nil)
		if err != nil && p.lanes == nil {
			return nil, "", err
		}
	}
	if p.lanes[l] == nil {
		p.lanes[l] = p.newTransport(l)
	}
	return p.lanes[l], p.held.token, nil
}

// read reloads the credentials. If the certificates have changed, existing connections finish their
// current call and are not used again.
func (p *pool) read() error {
	found, err := resolve(p.cfg)
	if err != nil {
		return err
	}
	if p.lanes == nil || found.pem != p.held.pem {
		security, err := p.cfg.references().TLS(found.pem)
		if err != nil {
			return err
		}
		p.closeIdle()
		p.security, p.lanes = security, map[lane]*http.Transport{}
	}
	p.held = found
	return nil
}

func (p *pool) close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.closeIdle()
}

func (p *pool) closeIdle() {
	for _, t := range p.lanes {
		t.CloseIdleConnections()
	}
}

// resolve reads the secrets that cfg refers to. Its errors never contain a secret.
func resolve(cfg Config) (c credentials, err error) {
	var errToken error
	if cfg.Token != "" {
		if c.token, errToken = cfg.Token.Resolve(); errToken != nil {
			errToken = fmt.Errorf("token: %w", errToken)
		}
	}
	if strings.ContainsFunc(c.token, notInToken) {
		errToken = fmt.Errorf("token: %s contains a space or another character that is not allowed in a token", cfg.Token)
	}
	c.pem, err = cfg.references().Resolve()
	return c, errors.Join(errToken, err)
}

// notInToken reports whether r cannot occur in a bearer token (RFC 6750). Without this check, a
// line feed would cause an unclear error later.
func notInToken(r rune) bool { return r <= ' ' || r > '~' }

func (c Config) references() remote.References {
	return remote.References{CA: c.CA, Certificate: c.Certificate, Key: c.Key}
}

// newTransport returns a pool of HTTP/1.1 connections. HTTP/2 would put all calls on one
// connection, where a lost packet delays all of them and the service can limit their concurrency.
func (p *pool) newTransport(l lane) *http.Transport {
	cfg := p.cfg
	dialer := &net.Dialer{
		Timeout: connectTimeout,
		KeepAliveConfig: net.KeepAliveConfig{
			Enable:   true,
			Idle:     keepaliveIdle,
			Interval: keepaliveInterval,
			Count:    keepaliveCount,
		},
	}
	if p.allow != nil {
		remote.Guard(dialer, p.allow)
	}
	t := &http.Transport{
		DialContext:            dialer.DialContext,
		TLSClientConfig:        p.security.Clone(),
		TLSHandshakeTimeout:    handshakeTimeout,
		MaxConnsPerHost:        cfg.connections(),
		MaxIdleConnsPerHost:    cfg.connections(), // The default of 2 would keep reconnecting under load.
		IdleConnTimeout:        idleTimeout,
		MaxResponseHeaderBytes: maxHeader,
		DisableCompression:     true,   // The size limit then applies to the bytes as sent.
		DisableKeepAlives:      l.once, // net/http repeats a request only on a reused connection
		Protocols:              new(http.Protocols),
	}
	if p.dial != nil {
		t.DialContext = p.dial
	}
	t.Protocols.SetHTTP1(true)
	if !l.otherHost {
		t.TLSClientConfig.ServerName = cfg.ServerName
	}
	if cfg.ProxyFromEnvironment {
		t.Proxy = http.ProxyFromEnvironment
	}
	return t
}
