package orm

import (
	"bytes"
	"context"
	"errors"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/participants/loopback/ports"
)

// An apiProxy stands between one program and the nodes, over HTTP or gRPC. It has one address for each
// node, and closes the program's connection when that node is down. newAPIProxy sets all fields.
type apiProxy struct {
	ctx       context.Context
	tap       *tap
	transport *http.Transport
	servers   []*httptest.Server
	addresses []string
}

type connKey struct{}

func newAPIProxy(t testing.TB, tap *tap, endpoints []string, grpc bool) *apiProxy {
	var protocols http.Protocols
	protocols.SetHTTP1(!grpc)
	protocols.SetUnencryptedHTTP2(grpc)
	p := &apiProxy{ctx: t.Context(), tap: tap, transport: &http.Transport{Protocols: &protocols}}
	t.Cleanup(p.close)
	for _, node := range endpoints {
		server := httptest.NewUnstartedServer(&httputil.ReverseProxy{
			Rewrite:      func(r *httputil.ProxyRequest) { r.SetURL(&url.URL{Scheme: "http", Host: node}) },
			Transport:    p,
			ErrorHandler: func(_ http.ResponseWriter, r *http.Request, _ error) { disconnect(r) },
			ErrorLog:     log.New(io.Discard, "", 0),
		})
		server.Config.Protocols = &protocols
		server.Config.ConnContext = func(ctx context.Context, c net.Conn) context.Context { return context.WithValue(ctx, connKey{}, c) }
		// After close, the system could give a port of its own choice to another program's proxy.
		check(t, server.Listener.Close())
		listener, err := net.Listen("tcp", ports.ForTest(t))
		check(t, err)
		server.Listener = listener
		server.Start()
		p.servers, p.addresses = append(p.servers, server), append(p.addresses, server.Listener.Addr().String())
	}
	return p
}

// close ends the program's connections and refuses new ones.
func (p *apiProxy) close() {
	for _, server := range p.servers {
		_ = server.Config.Close() // it may be closed already
	}
	p.transport.CloseIdleConnections()
}

var (
	txidPattern = regexp.MustCompile(`[0-9a-f]{8}-[0-9a-f]{4}-7[0-9a-f]{3}-[0-9a-f]{4}-[0-9a-f]{12}`) // UUID version 7
	errLost     = errors.New("the test dropped the message")
)

// RoundTrip forwards one call as the tap decides.
func (p *apiProxy) RoundTrip(r *http.Request) (*http.Response, error) {
	// The path ends in ":commit" over HTTP and in "/Commit" over gRPC.
	call := strings.ToLower(r.URL.Path[strings.LastIndexAny(r.URL.Path, ":/")+1:])
	if !slices.Contains([]string{"begin", "enlist", "commit", "abort", "recover", "acknowledge"}, call) {
		return p.transport.RoundTrip(r)
	}
	p.tap.calls.Add(1)
	defer p.tap.calls.Add(-1)
	// The server notices that a caller has gone only after its request has been read.
	body, err := buffer(&r.Body)
	if err != nil {
		return nil, err
	}
	txid := txidPattern.FindString(r.URL.Path + string(body))
	p.tap.addTxID(txid)
	a := p.tap.handle(exchange{r.Context(), nodes, []string{call}, time.Now()})
	switch {
	case a.loseRequest:
		return nil, errLost
	case a.fail > 0 && txid == "":
		clear(body)
	case a.fail > 0: // The node rejects a malformed txid.
		malformed := strings.Repeat("z", len(txid))
		r.URL.Path = strings.ReplaceAll(r.URL.Path, txid, malformed)
		copy(body, strings.ReplaceAll(string(body), txid, malformed))
	case a.persist:
		r = r.WithContext(p.ctx)
	}
	response, err := p.transport.RoundTrip(r)
	if err != nil {
		return nil, err
	}
	if body, err = buffer(&response.Body); err != nil {
		return nil, err
	}
	if txid == "" {
		p.tap.addTxID(string(txidPattern.Find(body)))
	}
	if a.responded != nil {
		a.responded()
	}
	if a.loseResponse {
		return nil, errLost
	}
	return response, nil
}

// buffer reads a body, and replaces it with a reader of the returned bytes.
func buffer(body *io.ReadCloser) ([]byte, error) {
	defer (*body).Close()
	content, err := io.ReadAll(*body)
	*body = io.NopCloser(bytes.NewReader(content))
	return content, err
}

// disconnect closes the connection of a request that its caller has not cancelled.
func disconnect(r *http.Request) {
	if r.Context().Err() == nil {
		_ = r.Context().Value(connKey{}).(net.Conn).Close() // the caller sees the result
	}
}
