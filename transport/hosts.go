package transport

import (
	"fmt"
	"net"
	"net/http"
	"slices"
	"strings"

	"github.com/decree-tx/decree/transport/internal/apierr"
	"github.com/decree-tx/decree/transport/internal/httpapi"
)

// A web page can make its own host name resolve to a node's address (DNS rebinding), and then call the node
// as if it had the page's origin. With TLS, the certificate prevents that. Without TLS, only the Host header shows it.

// privateSuffixes end names that cannot be registered on the internet. ".local" includes Kubernetes' cluster.local.
var privateSuffixes = []string{".localhost", ".local", ".internal", ".svc"}

// CheckHost rejects a request with status 421 unless its Host is an IP address, a name that no web
// site can have, or one of names. The name "*" allows every host.
func CheckHost(next http.Handler, names []string) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		host := hostName(r.Host)
		if !strings.Contains(host, ".") || net.ParseIP(host) != nil ||
			slices.ContainsFunc(privateSuffixes, func(suffix string) bool { return strings.HasSuffix(host, suffix) }) ||
			slices.ContainsFunc(names, func(name string) bool { return name == "*" || hostName(name) == host }) {
			next.ServeHTTP(w, r)
			return
		}
		err := fmt.Errorf("%w: without TLS, this node does not answer to the name %.255q, because a web page could use it to reach the node through a browser: "+
			"call the node by its address, or add the name to the setting http_hosts", apierr.ErrDenied, host)
		httpapi.WriteError(w, http.StatusMisdirectedRequest, err)
	})
}

// hostName returns the canonical form of a host, without its port.
func hostName(host string) string {
	if name, _, err := net.SplitHostPort(host); err == nil {
		host = name
	}
	return strings.ToLower(strings.TrimSuffix(strings.Trim(host, "[]"), "."))
}
