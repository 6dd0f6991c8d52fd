package client

import (
	"bytes"
	"context"
	"io"
	"net"
	"strings"
	"sync"
	"time"
)

const (
	useGRPCPort = "gRPC has another port (the node's grpc_addr, 7101 by default)"

	needsTLS  = "it speaks TLS, but this client uses plaintext; configure the cluster's CA certificate"
	onlyHTTP  = "this is an HTTP port that does not serve gRPC; " + useGRPCPort
	maybeRaft = "so this may be a Raft port; " + useGRPCPort

	// portCheckInterval limits how often failing calls cause an extra connection.
	portCheckInterval = time.Second
	// maxPortAnswer is enough for the headers and the short body of an error response.
	maxPortAnswer = 4 << 10
)

// portCheck finds out what listens at an address that accepts connections but does not answer gRPC.
type portCheck struct {
	// address is empty if the caller has its own dial options, which a direct connection would bypass.
	address string // set once

	mu    sync.Mutex
	found string    // the last result of askHTTP; guarded by mu
	at    time.Time // when it was found; guarded by mu
}

// explain returns advice for gRPC's connection error if it suggests a wrong port or missing TLS, and
// otherwise the error itself.
func (p *portCheck) explain(ctx context.Context, why string) string {
	answeredHTTP := strings.Contains(why, "looked like an HTTP/1.1 header")
	closed := strings.Contains(why, "reading server preface") || strings.HasSuffix(why, "broken pipe") || strings.HasSuffix(why, "reset by peer")
	switch {
	case strings.Contains(why, "missing selected ALPN property"):
		return "the server uses TLS without HTTP/2, " + maybeRaft
	case !answeredHTTP && !closed:
		return why
	}
	switch found := p.check(ctx); {
	case found != "":
		return found
	case answeredHTTP: // A node's TLS ports answer plaintext in this way.
		return needsTLS
	default:
		return "the connection was closed without a response, " + maybeRaft + ", or else the node is waiting for a restore or its peers, and its log says why"
	}
}

// check returns a recent result of askHTTP.
func (p *portCheck) check(ctx context.Context) string {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.address != "" && ctx.Err() == nil && time.Since(p.at) > portCheckInterval {
		p.found, p.at = askHTTP(ctx, p.address), time.Now()
	}
	return p.found
}

// askHTTP sends a plaintext HTTP request without credentials, and returns needsTLS or onlyHTTP. It
// returns "" if there is no HTTP response before ctx's deadline.
func askHTTP(ctx context.Context, address string) string {
	conn, err := (&net.Dialer{}).DialContext(ctx, "tcp", address)
	if err != nil {
		return ""
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	if _, err := io.WriteString(conn, "GET /livez HTTP/1.0\r\n\r\n"); err != nil {
		return ""
	}
	answer, _ := io.ReadAll(io.LimitReader(conn, maxPortAnswer)) // A reset may follow a complete response.
	switch {
	case !bytes.HasPrefix(answer, []byte("HTTP/1.")):
		return ""
	case bytes.Contains(answer, []byte("speaks TLS")), bytes.Contains(answer, []byte("HTTPS")): // a node, or Go's or a proxy's HTTPS server
		return needsTLS
	default:
		return onlyHTTP
	}
}
