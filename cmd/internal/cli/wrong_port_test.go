package cli

import (
	"encoding/pem"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/decree-tx/decree/transport/client"
)

func TestHintForAnHTTPSPortWithoutGRPC(t *testing.T) {
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		w.WriteHeader(http.StatusBadRequest)
	}))
	server.EnableHTTP2 = true
	server.StartTLS()
	defer server.Close()
	ca := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})
	c, err := client.New(client.Config{Endpoints: []string{server.URL}, Security: client.Security{CA: string(ca)}})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if _, err = c.Participants(t.Context()); err == nil || !strings.Contains(hintFor(err), "an HTTP port that does not serve gRPC") {
		t.Errorf("no hint about the port for: %v", err)
	}
}
