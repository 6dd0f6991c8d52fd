package remote

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"syscall"
)

// Networks is a node's allowlist of networks for services, as a comma-separated list from
// ParseNetworks. It lets the node's operator restrict the hosts that a registration can name. The
// empty value allows all addresses.
type Networks string

// ParseNetworks parses a comma-separated list of networks and addresses.
func ParseNetworks(s string) (Networks, error) {
	all, err := prefixes(s)
	if err != nil {
		return "", err
	}
	texts := make([]string, len(all))
	for i, p := range all {
		texts[i] = p.String()
	}
	return Networks(strings.Join(texts, ",")), nil
}

func prefixes(s string) (all []netip.Prefix, err error) {
	for network := range strings.SplitSeq(s, ",") {
		network = strings.TrimSpace(network)
		if network == "" {
			continue
		}
		p, err := netip.ParsePrefix(network)
		if a, isAddress := netip.ParseAddr(network); isAddress == nil {
			p, err = netip.PrefixFrom(a, a.BitLen()), nil
		}
		if err != nil {
			return nil, errors.New("expected networks or addresses, such as 10.0.0.0/8,192.168.1.7")
		}
		all = append(all, p.Masked())
	}
	return all, nil
}

func (n Networks) String() string { return string(n) }

// Allow refuses an address that is in none of the networks.
func (n Networks) Allow(to netip.Addr) error {
	all, err := prefixes(string(n))
	if err != nil || len(all) == 0 || slices.ContainsFunc(all, func(p netip.Prefix) bool { return p.Contains(to) }) {
		return err
	}
	return fmt.Errorf("%s is outside the node's participant-networks (%s)", to, n)
}

// Guard makes d call allow for each resolved address before it connects.
func Guard(d *net.Dialer, allow func(netip.Addr) error) {
	d.ControlContext = func(_ context.Context, _, address string, _ syscall.RawConn) error {
		to, err := netip.ParseAddrPort(address)
		if err != nil {
			return err
		}
		return allow(to.Addr().WithZone("").Unmap())
	}
}
