package kubernetes

import (
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"strings"
	"sync"
	"testing"

	"golang.org/x/net/dns/dnsmessage"

	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/participants/participanttest/proxy"
)

const (
	hostIP       = "10.77.0.1" // the test's own address on the pods' bridge
	serviceRange = "10.96.0.0/24"
	dnsSuffix    = ".svc.cluster.local."
)

// startBridge creates the pods' network. The test resolves names like a pod in the namespace "default".
func startBridge(t *testing.T) {
	if len(must(net.InterfaceAddrs())) > 0 {
		t.Fatalf("this is not a new network namespace; unset %s", workVariable)
	}
	check(os.WriteFile(workPath("resolv.conf"), resolvConf("default"), 0o644))
	sh(`mount -t tmpfs run /run
		resolv=$(realpath -m /etc/resolv.conf)
		case $resolv in /run/*) install -D /dev/null "$resolv"; esac
		mount --bind "$3" "$resolv"
		ip link set lo up
		ip link add pods address 02:00:00:00:00:01 up type bridge
		ip address add "$1/24" dev pods
		ip route add local "$2" dev lo`, hostIP, serviceRange, workPath("resolv.conf"))
}

func resolvConf(namespace string) []byte {
	return fmt.Appendf(nil, "nameserver %s\nsearch %s.svc.cluster.local svc.cluster.local cluster.local\noptions ndots:5\n", hostIP, namespace)
}

// network serves DNS records and Service addresses from the EndpointSlices that the real controller writes.
type network struct {
	mu       sync.Mutex
	records  map[string]string   // addresses by full name
	stale    map[string]string   // overrides records
	backends map[string][]string // the ready pods' addresses, by the full name of their Service
}

func startNetwork(t *testing.T, api *apiServer) *network {
	n := &network{}
	go n.serveDNS(must(net.ListenPacket("udp", hostIP+":53")))
	go func() {
		listening := map[string]bool{}
		for async.Sleep(t.Context(), syncInterval) {
			n.sync(api, listening)
		}
	}()
	return n
}

func (n *network) sync(api *apiServer, listening map[string]bool) {
	type slice struct {
		Metadata  metadata
		Endpoints []struct {
			Addresses  []string
			Hostname   string
			Conditions struct{ Ready bool }
		}
	}
	type service struct {
		Metadata metadata
		Spec     struct {
			ClusterIP string
			Ports     []struct{ Port int }
		}
	}
	records, backends := map[string]string{}, map[string][]string{}
	for _, s := range list[slice](api, "/apis/discovery.k8s.io/v1/endpointslices") {
		name := s.Metadata.Labels["kubernetes.io/service-name"] + "." + s.Metadata.Namespace + dnsSuffix
		for _, e := range s.Endpoints {
			if e.Conditions.Ready {
				records[e.Hostname+"."+name] = e.Addresses[0]
				backends[name] = append(backends[name], e.Addresses[0])
			}
		}
	}
	for _, s := range list[service](api, "/api/v1/services") {
		ip := s.Spec.ClusterIP
		if ip == "None" {
			continue
		}
		records[s.Metadata.Name+"."+s.Metadata.Namespace+dnsSuffix] = ip
		for _, p := range s.Spec.Ports {
			if port := fmt.Sprint(":", p.Port); !listening[ip+port] {
				listening[ip+port] = true
				forward(ip+port, func() string { return n.backend(ip) + port })
			}
		}
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.records, n.backends = records, backends
}

// backend returns the address of a random ready pod of a Service, or one that refuses connections.
func (n *network) backend(clusterIP string) string {
	n.mu.Lock()
	defer n.mu.Unlock()
	for name, pods := range n.backends {
		if n.records[name] == clusterIP {
			return pods[rand.N(len(pods))]
		}
	}
	return hostIP
}

// freeze keeps a namespace's current records until the caller thaws them.
func (n *network) freeze(namespace string) (thaw func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.stale = map[string]string{}
	for name, ip := range n.records {
		if strings.HasSuffix(name, "."+namespace+dnsSuffix) {
			n.stale[name] = ip
		}
	}
	return func() {
		n.mu.Lock()
		defer n.mu.Unlock()
		n.stale = nil
	}
}

func (n *network) lookup(name string) (ip string, found bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if ip, found = n.stale[name]; !found {
		ip, found = n.records[name]
	}
	return ip, found
}

func (n *network) serveDNS(conn net.PacketConn) {
	packet := make([]byte, 1500)
	for {
		size, from, err := conn.ReadFrom(packet)
		check(err)
		var m dnsmessage.Message
		check(m.Unpack(packet[:size]))
		m.Response, m.Authoritative, m.Additionals = true, true, nil
		q := m.Questions[0]
		if ip, found := n.lookup(q.Name.String()); !found {
			m.RCode = dnsmessage.RCodeNameError
		} else if q.Type == dnsmessage.TypeA {
			m.Answers = []dnsmessage.Resource{{
				Header: dnsmessage.ResourceHeader{Name: q.Name, Class: q.Class},
				Body:   &dnsmessage.AResource{A: netip.MustParseAddr(ip).As4()},
			}}
		}
		_, _ = conn.WriteTo(must(m.Pack()), from) // The pod may be gone.
	}
}

// forward passes TCP connections on to target until the process ends, and returns its own address.
func forward(address string, target func() string) string {
	l := must(net.Listen("tcp", address))
	go func() {
		for {
			in := must(l.Accept())
			go func() {
				defer in.Close()
				if out, err := net.Dial("tcp", target()); err == nil {
					proxy.Join(in, out)
				}
			}()
		}
	}()
	return l.Addr().String()
}

// expose returns an address at which pods reach a server that listens on the test's loopback interface.
func expose(address string) string { return forward(hostIP+":0", func() string { return address }) }
