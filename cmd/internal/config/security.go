package config

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/decree-tx/decree/participants/loopback"
)

// Loopback reports whether an address is reachable only from this machine.
func Loopback(address string) bool {
	host, err := splitAddress(address)
	if err != nil {
		return false
	}
	return loopback.Only(host)
}

// Secured reports whether the node uses TLS and authenticates its callers.
func (c Server) Secured() bool { return c.TLSCert != "" || c.TLSKey != "" || c.TLSCA != "" }

// Hosts returns the names under which the node is known: those in http-hosts and in its other addresses.
func (c Server) Hosts() []string {
	hosts := slices.Concat(c.HTTPHosts, []string{c.GRPCAddr, c.GRPCAdvertise, c.HTTPAddr, c.RaftAdvertise, c.OperatorAddr})
	for _, p := range c.Peers {
		hosts = append(hosts, p.Addr)
	}
	return hosts
}

var hostPattern = regexp.MustCompile(`^(\*|[\w.-]+(:\d+)?)$`)

func parseHosts(s string) (hosts []string, err error) {
	for host := range strings.FieldsSeq(strings.ReplaceAll(s, ",", " ")) {
		if !hostPattern.MatchString(host) {
			return nil, fmt.Errorf("%q: expected a host name, such as decree.example.com, or * alone", host)
		}
		hosts = append(hosts, host)
	}
	return hosts, nil
}

func (c Server) validateSecurity(p *problems) {
	if c.LimitRate < 0 {
		p.add("limit-rate", "%d: must not be negative", c.LimitRate)
	}
	if c.LimitInFlight < 0 {
		p.add("limit-in-flight", "%d: must not be negative", c.LimitInFlight)
	}
	if c.Secured() {
		c.validateSecured(p)
		return
	}
	if c.AccessFile != "" {
		p.add("access-file", "requires tls-cert, tls-key and tls-ca, because tokens must not be sent unencrypted")
	}
	if c.LimitRate > 0 || c.LimitInFlight > 0 {
		p.add("limit-rate", "requires tls-cert, tls-key and tls-ca, because limits apply to authenticated callers")
	}
	if c.Insecure {
		return
	}
	var open []string
	for _, l := range []struct{ name, address string }{
		{"raft-addr", c.RaftAddr}, {"grpc-addr", c.GRPCAddr}, {"http-addr", c.HTTPAddr},
	} {
		_, err := splitAddress(l.address)
		if l.address != "" && err == nil && !Loopback(l.address) {
			open = append(open, l.name+" "+l.address)
		}
	}
	if len(open) > 0 {
		p.add("insecure", "without TLS, anyone who can reach %s could commit or abort any transaction: set tls-cert, tls-key and tls-ca "+
			"(create them with decree cert), or set insecure if the network is private", strings.Join(open, ", "))
	}
}

func (c Server) validateSecured(p *problems) {
	for _, f := range []struct{ name, path string }{
		{"tls-cert", c.TLSCert}, {"tls-key", c.TLSKey}, {"tls-ca", c.TLSCA},
	} {
		if f.path == "" {
			p.add(f.name, "missing: TLS requires tls-cert, tls-key and tls-ca")
		}
	}
	if c.Insecure {
		p.add("insecure", "cannot be combined with tls-cert, tls-key and tls-ca")
	}
	if c.AnonymousOperators {
		p.add("anonymous-operators", "cannot be combined with tls-cert, tls-key and tls-ca")
	}
}
