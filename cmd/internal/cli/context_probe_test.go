package cli

import (
	"encoding/pem"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/config"
	"github.com/decree-tx/decree/participants/loopback/ports"
)

// The TLS server has a certificate without a role, like a load balancer or an unrelated service.
func TestWhichEndpointsBelongToAContext(t *testing.T) {
	server := httptest.NewUnstartedServer(http.NotFoundHandler())
	server.EnableHTTP2, server.Config.ErrorLog = true, log.New(io.Discard, "", 0)
	server.StartTLS()
	defer server.Close()
	plainServer := httptest.NewServer(http.NotFoundHandler())
	defer plainServer.Close()
	ca := string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw}))
	secure, plain, down := server.Listener.Addr().String(), plainServer.Listener.Addr().String(), ports.ForTest(t)

	for _, tt := range []struct {
		name, ca          string
		saved, given      []string
		belongs, rejected bool
	}{
		{"listed", ca, []string{secure}, []string{"https://" + secure + "/"}, true, false},
		{"listed, and another is down", ca, []string{secure}, []string{down, secure}, true, false},
		{"listed but down", ca, []string{down}, []string{down}, true, false},
		{"listed but plaintext", ca, []string{plain}, []string{plain}, false, false},
		{"listed but given with http", ca, []string{secure}, []string{"http://" + secure}, false, false},
		{"listed but not verified", "", []string{secure}, []string{secure}, false, true},
		{"unlisted and down", ca, []string{secure}, []string{down}, false, false},
		{"unlisted and not a node", ca, []string{down}, []string{secure}, false, true},
		{"unlisted, with the system's CAs", "", []string{down}, []string{secure}, false, false},
		{"one is plaintext", ca, []string{secure}, []string{secure, plain}, false, false},
	} {
		belongs, rejected := belongsTo(t.Context(), config.Context{Endpoints: tt.saved, CA: tt.ca, TokenFile: "token"}, tt.given)
		if belongs != tt.belongs || (rejected != nil) != tt.rejected {
			t.Errorf("%s: belongs is %t, rejected is %v", tt.name, belongs, rejected)
		}
	}
}
