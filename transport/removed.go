package transport

import (
	"crypto/tls"
	"net"
	"sync"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/transport/certs"
	"github.com/decree-tx/decree/transport/internal/httpapi"
)

// ServeRemoved serves the HTTP port of a node that has been removed from its cluster, until stop is called. /healthz
// succeeds, and every other request is refused as during a shutdown. certificates is nil without TLS.
func ServeRemoved(port net.Listener, certificates *certs.Source, logger hclog.Logger) (stop func()) {
	if certificates != nil {
		port = tls.NewListener(port, certificates.Server("http/1.1"))
	}
	server := httpapi.NewRemoved(logger)
	var serving sync.WaitGroup
	serving.Go(func() { server.Serve(port) }) // If the port fails, so does the liveness probe.
	return func() {
		server.Close()
		serving.Wait()
	}
}
