package client

import (
	"crypto/tls"
	"encoding/pem"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/decree-tx/decree/participants/participanttest/poll"
)

func TestConnectionErrorSaysWhatListensOnThePort(t *testing.T) {
	serve := func(start func(*httptest.Server), change func(*httptest.Server)) *httptest.Server {
		s := httptest.NewUnstartedServer(http.NotFoundHandler())
		s.Config.ErrorLog = log.New(io.Discard, "", 0)
		if change != nil {
			change(s)
		}
		start(s)
		t.Cleanup(s.Close)
		return s
	}
	plain := serve((*httptest.Server).Start, nil)
	secure := serve((*httptest.Server).StartTLS, nil)
	withoutALPN := serve((*httptest.Server).StartTLS, func(s *httptest.Server) { s.TLS = &tls.Config{NextProtos: []string{}} })
	closing := serve((*httptest.Server).Start, func(s *httptest.Server) {
		s.Config.ConnState = func(conn net.Conn, _ http.ConnState) { _ = conn.Close() }
	})
	ca := string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: withoutALPN.Certificate().Raw}))

	for name, tt := range map[string]struct {
		server   *httptest.Server
		ca, want string
	}{
		"HTTP":               {plain, "", "this is an HTTP port that does not serve gRPC"},
		"HTTPS":              {secure, "", "it speaks TLS, but this client uses plaintext"},
		"TLS without HTTP/2": {withoutALPN, ca, "uses TLS without HTTP/2, so this may be a Raft port"},
		"no response":        {closing, "", "closed without a response, so this may be a Raft port"},
	} {
		t.Run(name, func(t *testing.T) {
			c, err := New(Config{Endpoints: []string{tt.server.Listener.Addr().String()}, Security: Security{CA: tt.ca}})
			if err != nil {
				t.Fatal(err)
			}
			defer c.Close()
			// The check has a short time limit, which a busy machine can miss.
			poll.Until(t, "the error to say "+tt.want, func() bool {
				_, err := c.Participants(t.Context())
				return err != nil && strings.Contains(err.Error(), tt.want)
			})
		})
	}
}
