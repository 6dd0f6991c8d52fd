// These tests check that a call that a proxy interrupts is never treated as rejected, at whatever
// point and with whatever error. The client retries it with the same txid, or reports an unknown
// outcome if it runs out of time (R5, R11).
package client_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"

	"github.com/decree-tx/decree/participants/participanttest"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/transport/client"
)

// cutPlace is the point at which the proxy interrupts a call.
type cutPlace int

const (
	atHeaders    cutPlace = iota // after the request headers
	atRequest                    // at the request message, which the node does not receive
	atAnswer                     // before the response headers
	insideAnswer                 // between the response headers and the message
	places
)

// end is how the proxy ends a call: with a frame, an HTTP response or a closed connection.
type end struct {
	name string
	with func(p *wire, stream uint32)
}

func ends() []end {
	all := []end{
		{"the connection is closed", func(p *wire, _ uint32) { p.conn.Close() }},
		{"GOAWAY", func(p *wire, _ uint32) {
			p.write(http2.FrameGoAway, 0, 0, make([]byte, 8))
			p.conn.Close()
		}},
	}
	for code := http2.ErrCodeNo; code <= http2.ErrCodeHTTP11Required+1; code++ {
		all = append(all, end{"RST_STREAM " + code.String(), func(p *wire, stream uint32) {
			p.write(http2.FrameRSTStream, 0, stream, binary.BigEndian.AppendUint32(nil, uint32(code)))
		}})
	}
	for _, status := range []int{200, 400, 401, 403, 404, 429, 503} {
		all = append(all, end{"HTTP " + strconv.Itoa(status), func(p *wire, stream uint32) {
			var head bytes.Buffer
			e := hpack.NewEncoder(&head)
			for _, f := range []hpack.HeaderField{{Name: ":status", Value: strconv.Itoa(status)}, {Name: "content-type", Value: "text/html"}} {
				f.Sensitive = true // Keep the client's HPACK table in step with the node's.
				e.WriteField(f)
			}
			p.write(http2.FrameHeaders, http2.FlagHeadersEndHeaders, stream, head.Bytes())
			p.write(http2.FrameData, http2.FlagDataEndStream, stream, []byte("<h1>Sorry</h1>"))
		}})
	}
	return all
}

// proxy relays HTTP/2 frames between clients and a node, and interrupts the calls of one method.
type proxy struct {
	method string
	at     cutPlace
	with   end

	mu   sync.Mutex
	left int // the number of calls still to interrupt
	cut  int // the number of calls interrupted
}

// wire is one direction of a connection.
type wire struct {
	conn net.Conn
	mu   sync.Mutex // held while a frame is written
}

func (w *wire) write(kind http2.FrameType, flags http2.Flags, stream uint32, payload []byte) {
	w.mu.Lock()
	defer w.mu.Unlock()
	n := len(payload)
	head := []byte{byte(n >> 16), byte(n >> 8), byte(n), byte(kind), byte(flags)}
	w.conn.Write(append(binary.BigEndian.AppendUint32(head, stream), payload...))
}

func (p *proxy) serve(_ context.Context, in, out net.Conn) {
	r := &relay{proxy: p, client: &wire{conn: in}, node: &wire{conn: out}, calls: make(map[uint32]bool), cut: make(map[uint32]bool)}
	r.path = hpack.NewDecoder(4096, func(f hpack.HeaderField) {
		if f.Name == ":path" {
			r.last = f.Value
		}
	})
	go r.requests()
	r.answers()
}

// relay pairs a client's connection with a connection to the node.
type relay struct {
	*proxy
	client, node *wire
	path         *hpack.Decoder
	last         string // the path in the last decoded headers

	calls map[uint32]bool // streams of the method; true once a request was passed on; guarded by proxy.mu
	cut   map[uint32]bool // guarded by proxy.mu
}

func (r *relay) close() { r.client.conn.Close(); r.node.conn.Close() }

// cuts interrupts the call if this is the configured point, and reports whether it did.
func (r *relay) cuts(stream uint32, at cutPlace) bool {
	if at != r.at || r.left == 0 {
		return false
	}
	r.left--
	r.proxy.cut++
	r.cut[stream] = true
	r.with.with(r.client, stream)
	return true
}

func (r *relay) requests() {
	defer r.close()
	io.CopyN(r.node.conn, r.client.conn, int64(len(http2.ClientPreface)))
	r.each(r.client.conn, func(h http2.FrameHeader, payload []byte) {
		r.mu.Lock()
		defer r.mu.Unlock()
		asked, call := r.calls[h.StreamID]
		switch {
		case h.Type == http2.FrameHeaders:
			r.path.Write(payload)
			r.node.write(h.Type, h.Flags, h.StreamID, payload)
			if strings.HasSuffix(r.last, r.method) {
				r.calls[h.StreamID] = false
				r.cuts(h.StreamID, atHeaders)
			}
		case r.cut[h.StreamID]:
		case h.Type == http2.FrameData && call && !asked && len(payload) > 5:
			if !r.cuts(h.StreamID, atRequest) {
				r.calls[h.StreamID] = true
				r.node.write(h.Type, h.Flags, h.StreamID, payload)
			}
		default:
			r.node.write(h.Type, h.Flags, h.StreamID, payload)
		}
	})
}

func (r *relay) answers() {
	defer r.close()
	r.each(r.node.conn, func(h http2.FrameHeader, payload []byte) {
		r.mu.Lock()
		defer r.mu.Unlock()
		asked := r.calls[h.StreamID]
		switch {
		case h.Type == http2.FrameHeaders: // Always forward headers, because they update the HPACK table.
			if asked && !r.cut[h.StreamID] {
				r.cuts(h.StreamID, atAnswer)
			}
		case h.Type == http2.FrameData && asked && !r.cut[h.StreamID]:
			if r.cuts(h.StreamID, insideAnswer) {
				return
			}
		case h.StreamID != 0 && r.cut[h.StreamID]:
			return
		}
		r.client.write(h.Type, h.Flags, h.StreamID, payload)
	})
}

func (r *relay) each(from io.Reader, frame func(http2.FrameHeader, []byte)) {
	for {
		h, err := http2.ReadFrameHeader(from)
		if err != nil {
			return
		}
		payload := make([]byte, h.Length)
		if _, err := io.ReadFull(from, payload); err != nil {
			return
		}
		frame(h, payload)
	}
}

// cutCalls lists the calls to interrupt.
var cutCalls = []struct {
	name, method string
	calls        bool // the node has no streams
	call         func(ctx context.Context, c *client.Client) (client.Result, error)
}{
	{"submit in a frame", "/SubmitMany", false, submitOne},
	{"submit", "/Submit", true, submitOne},
	{"commit", "/Commit", false, func(ctx context.Context, c *client.Client) (client.Result, error) {
		return c.Resume(newTxID()).Commit(ctx)
	}},
	{"abort", "/Abort", false, func(ctx context.Context, c *client.Client) (client.Result, error) {
		return c.Resume(newTxID()).Abort(ctx, "")
	}},
}

func submitOne(ctx context.Context, c *client.Client) (client.Result, error) {
	return c.Submit(ctx, transfer())
}

func newTxID() string {
	id, err := client.NewTxID()
	if err != nil {
		panic(err)
	}
	return id
}

func TestCallInterruptedByAProxyIsRetried(t *testing.T) {
	tier.From(t, tier.Verify)
	for _, of := range cutCalls {
		nodes, _ := start(t, 1, of.calls)
		var all sync.WaitGroup
		for at := range places {
			for _, with := range ends() {
				all.Go(func() {
					where := fmt.Sprintf("%s, cut at %d by %s", of.name, at, with.name)
					p := &proxy{method: of.method, at: at, with: with, left: 2}
					c := p.dial(t, nodes[0].addr)
					r, err := of.call(soon(t), c)
					if err != nil || r.Outcome != client.Committed {
						t.Errorf("%s: %v, %v", where, r, err)
					}
					p.mu.Lock()
					if p.cut == 0 {
						t.Errorf("%s: it was not", where)
					}
					p.left = 1 << 20
					p.mu.Unlock()
					r, err = of.call(within(t, 200*time.Millisecond), c)
					if err != nil && !errors.Is(err, client.ErrOutcomeUnknown) && slices.Contains(nodes[0].seen(), r.TxID) {
						t.Errorf("%s: the call was executed, but returned %v", where, err)
					}
				})
			}
		}
		all.Wait()
	}
}

// An oversized request fails immediately, because a retry cannot succeed.
func TestTooLargeIsRefused(t *testing.T) {
	nodes, c := cluster(t, 1)
	tx := client.Transaction{Branches: []client.Branch{client.Bytes("a", make([]byte, 5<<20))}}
	if r, err := c.Submit(soon(t), tx); !errors.Is(err, client.ErrTooLarge) || errors.Is(err, client.ErrOutcomeUnknown) {
		t.Errorf("got %v, %v", r, err)
	}
	if n := len(nodes[0].seen()); n != 0 {
		t.Errorf("it was carried out %d times", n)
	}
}

// dial returns a client that reaches a node only through the proxy.
func (p *proxy) dial(t *testing.T, node string) *client.Client {
	address := participanttest.NewProxyFunc(t, "tcp", node, p.serve).Addr()
	c, err := client.New(client.Config{Endpoints: []string{address}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return c
}
