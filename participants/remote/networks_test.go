//test:race

package remote

import (
	"net"
	"net/netip"
	"strings"
	"testing"
)

func TestNetworks(t *testing.T) {
	n, err := ParseNetworks("10.0.0.0/8, 192.168.1.7,2001:db8::/32,")
	if err != nil || n.String() != "10.0.0.0/8,192.168.1.7/32,2001:db8::/32" {
		t.Fatal(n, err)
	}
	for address, want := range map[string]bool{"10.1.2.3": true, "192.168.1.7": true, "192.168.1.8": false, "2001:db8::5": true, "127.0.0.1": false} {
		if err := n.Allow(netip.MustParseAddr(address)); (err == nil) != want {
			t.Errorf("%s: %v", address, err)
		}
	}
	if err := Networks("").Allow(netip.MustParseAddr("127.0.0.1")); err != nil {
		t.Errorf("without networks: %v", err)
	}
	if _, err := ParseNetworks("10.0.0.0/99"); err == nil {
		t.Error("a network of 99 bits")
	}
}

// The guard checks the address that a name resolves to.
func TestGuardChecksResolvedAddresses(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	_, port, _ := net.SplitHostPort(l.Addr().String())
	for networks, want := range map[string]string{"127.0.0.0/8,::1": "", "10.0.0.0/8": "is outside the node's participant-networks"} {
		n, err := ParseNetworks(networks)
		if err != nil {
			t.Fatal(err)
		}
		d := &net.Dialer{}
		Guard(d, n.Allow)
		conn, err := d.DialContext(t.Context(), "tcp", net.JoinHostPort("localhost", port))
		switch {
		case err == nil && want == "":
			conn.Close()
		case err == nil || want == "" || !strings.Contains(err.Error(), want):
			t.Errorf("%s: %v", networks, err)
		}
	}
}
