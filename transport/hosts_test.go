package transport

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

func TestCheckHost(t *testing.T) {
	status := func(host string, names ...string) int {
		r, w := httptest.NewRequest(http.MethodGet, "/", nil), httptest.NewRecorder()
		r.Host = host
		CheckHost(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}), names).ServeHTTP(w, r)
		if w.Code != http.StatusOK && !strings.Contains(w.Body.String(), "http_hosts") {
			t.Errorf("the refusal does not name the setting: %s", w.Body)
		}
		return w.Code
	}
	names := []string{"", "n1.example.com:7101", "Decree.example.com"}
	for _, host := range []string{
		"", "127.0.0.1:7201", "10.0.0.1", "[::1]:7201", "[fd00::1]", "LOCALHOST.:8080", "n1.localhost", "n1:7201", "decree-n1-1",
		"host.docker.internal:7201", "decree.shop.svc", "decree-0.decree.shop.svc.cluster.local.:7201", "n1.example.com:7201", "decree.example.com",
	} {
		if got := status(host, names...); got != http.StatusOK {
			t.Errorf("%q: status %d", host, got)
		}
	}
	for _, host := range []string{"other.example", "other.example.:7201", "127.0.0.1.other.example", "localhost.other.example", "a.svc.other.example", "a.n1.example.com"} {
		if got := status(host, names...); got != http.StatusMisdirectedRequest {
			t.Errorf("%q: status %d", host, got)
		}
		if got := status(host, "*"); got != http.StatusOK {
			t.Errorf("%q with *: status %d", host, got)
		}
	}
}
