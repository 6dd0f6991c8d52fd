// Package loopback protects unauthenticated servers on a loopback address from web pages.
//
// A web page in a browser on the same machine can reach such a server. If the site's host name
// resolves to 127.0.0.1 (DNS rebinding, as in etcd's CVE-2018-1099), its scripts can also read the
// responses, and the request does not look cross-origin. However, the Host header contains the
// site's name, whereas a local client sends an IP address or localhost.
package loopback

import (
	"net"
	"net/http"
	"strings"
)

// Only reports whether host is localhost or a loopback address.
func Only(host string) bool {
	ip := net.ParseIP(host)
	return strings.EqualFold(strings.TrimSuffix(host, "."), "localhost") || ip != nil && ip.IsLoopback()
}

// Guard rejects a request to a loopback address unless its Host is an IP address or localhost.
// Requests to other addresses are not checked.
func Guard(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if local(r) && !ours(r.Host) {
			http.Error(w, "this port serves its own machine: call it by address or as localhost; "+
				"a proxy must send such a Host", http.StatusMisdirectedRequest)
			return
		}
		next.ServeHTTP(w, r)
	})
}

// local reports whether a request came to a loopback address.
func local(r *http.Request) bool {
	at, ok := r.Context().Value(http.LocalAddrContextKey).(*net.TCPAddr)
	return ok && at.IP.IsLoopback()
}

// ours reports whether a Host header is safe from DNS rebinding. An IP address involves no DNS, and
// localhost resolves only to loopback (RFC 6761). An empty Host is safe because browsers always
// send one.
func ours(host string) bool {
	if name, _, err := net.SplitHostPort(host); err == nil {
		host = name
	}
	host = strings.ToLower(strings.TrimSuffix(strings.Trim(host, "[]"), "."))
	return host == "" || host == "localhost" || strings.HasSuffix(host, ".localhost") || net.ParseIP(host) != nil
}
