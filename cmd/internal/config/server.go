// Package config gathers what `decree server` is told: by flags, before DECREE_*
// variables, before a YAML file, before the defaults.
//
// It owns the names of the settings and the rules between them, and reports all
// mistakes of all sources at once. It refuses to guess: an unknown name is a
// mistake wherever it stands.
package config

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/cmd/internal/operator"
	"github.com/decree-tx/decree/coordinator/node"
	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/participants/remote"
)

// Server is the configuration of one coordinator node. A setting's name is its
// flag (--grpc-addr), its variable (DECREE_GRPC_ADDR) and its YAML key
// (grpc_addr).
type Server struct {
	// NodeID names the node in the cluster, for good: letters, digits, '.', '_'
	// and '-', at most 64, a letter or digit first.
	NodeID string
	// DataDir holds the node's log and snapshots. It belongs to one node for ever.
	DataDir string
	// LogStore holds the log in DataDir: boltdb, or wal. One that boltdb held is moved
	// when the node starts with wal, and there is no way back. Empty leaves a log as it is,
	// and selects boltdb in an empty directory.
	LogStore string

	// RaftAddr is where the node listens to its peers; RaftAdvertise is what they
	// dial, by default the node's address in Peers, else RaftAddr.
	RaftAddr      string
	RaftAdvertise string
	// GRPCAddr serves clients and forwarding followers; GRPCAdvertise is what
	// followers dial, by default GRPCAddr.
	GRPCAddr      string
	GRPCAdvertise string
	// HTTPAddr serves JSON over HTTP. Empty means not at all.
	HTTPAddr string
	// OperatorAddr serves metrics, health, profiles (net/http/pprof) and the levels of
	// the log. Empty means not at all. It is loopback's unless OperatorPublic is set: it
	// asks nobody who he is, and profiles show what is in memory.
	OperatorAddr   string
	OperatorPublic bool

	// TLSCert, TLSKey and TLSCA are PEM files: the node's certificate, which names it
	// decree:///node/<name>, its key, and the authorities that everybody's certificates
	// are verified against. With them all three addresses speak TLS 1.3, Raft's to nodes
	// only, and every call needs an identity. They are read again while the node runs.
	TLSCert string
	TLSKey  string
	TLSCA   string
	// AccessFile holds hashed tokens, and limits of single identities (transport/access).
	AccessFile string
	// LimitRate, in calls a second, and LimitInFlight bound what one identity asks of
	// this node where the access file says nothing of it. 0 is no bound.
	LimitRate     int
	LimitInFlight int
	// Insecure lets addresses other than loopback serve plain text to everybody.
	Insecure bool

	// Peers are the first members of a new cluster, this node among them, the
	// same on each. A node that has started once no longer reads them.
	Peers Peers
	// Join makes an empty node wait until a running cluster admits it.
	Join bool

	LogLevel  string // trace, debug, info, warn, error or off
	LogFormat string // text or json
	// SlowTransaction is how long a transaction takes that is told of in the log with
	// its phases and branches; 0 for none.
	SlowTransaction time.Duration
	// OTLPEndpoint is the URL of an OpenTelemetry collector that takes traces over HTTP.
	// Empty means none, unless OTEL_EXPORTER_OTLP_ENDPOINT is set. TraceShare is which
	// share of the transactions is traced whose client has no span of its own, 0 to 1.
	OTLPEndpoint string
	TraceShare   float64

	// Raft's clocks. A leader that is cut off stops within LeaderLease, and
	// another stands for election after HeartbeatTimeout.
	HeartbeatTimeout time.Duration
	ElectionTimeout  time.Duration
	LeaderLease      time.Duration
	// StoreTimeout bounds one write of the log to disk. A node whose disk hangs for
	// so long ends, so that another leads.
	StoreTimeout time.Duration

	// DefaultTimeout is a transaction's when it names none; MaxTimeout bounds what
	// a one-shot transaction may ask for.
	DefaultTimeout time.Duration
	MaxTimeout     time.Duration
	// PrepareTimeout bounds one prepare call, beside its transaction's time; 0 does not.
	// DeliveryTimeout bounds one commit or abort.
	PrepareTimeout  time.Duration
	DeliveryTimeout time.Duration

	// MaxUnfinished bounds the transactions under way, and
	// MaxUnfinishedPerParticipant those that touch one participant.
	MaxUnfinished               int
	MaxUnfinishedPerParticipant int
	// MaxPayload bounds one branch's payload in bytes.
	MaxPayload int
	// ParticipantNetworks are those in which services that take part may be, whatever a
	// registration says; none are any.
	ParticipantNetworks remote.Networks

	// Retention is how long a finished transaction and its idempotency key are kept.
	// MaxRetained bounds the finished transactions whose marker rows participants keep.
	Retention   time.Duration
	MaxRetained int

	// DiskHeadroom is the free bytes in DataDir below which a leader admits no new
	// transactions, and DiskReserve what the node's log can grow by even where somebody
	// else fills the disk.
	DiskHeadroom int
	DiskReserve  int

	// StopTimeout bounds a graceful stop, in which leadership is handed over and
	// calls under way are answered. For DrainDelay of it the node goes on as before,
	// but for its health, which load balancers have to notice.
	StopTimeout time.Duration
	DrainDelay  time.Duration
}

// Default is what holds where nothing is said. Its addresses are loopback: to be
// reached from elsewhere is a decision.
func Default() Server {
	return Server{
		RaftAddr:                    "127.0.0.1:7301",
		GRPCAddr:                    "127.0.0.1:7101",
		HTTPAddr:                    "127.0.0.1:7201",
		LogLevel:                    "info",
		LogFormat:                   "text",
		SlowTransaction:             time.Second,
		HeartbeatTimeout:            500 * time.Millisecond,
		ElectionTimeout:             500 * time.Millisecond,
		LeaderLease:                 500 * time.Millisecond,
		StoreTimeout:                cluster.DefaultStoreTimeout,
		DefaultTimeout:              15 * time.Second,
		MaxTimeout:                  time.Hour,
		DeliveryTimeout:             5 * time.Second,
		MaxUnfinished:               131072,
		MaxUnfinishedPerParticipant: 16384,
		MaxPayload:                  1 << 20,
		Retention:                   24 * time.Hour,
		MaxRetained:                 1_000_000,
		DiskHeadroom:                cluster.DefaultDiskHeadroom,
		DiskReserve:                 cluster.DefaultDiskReserve,
		StopTimeout:                 10 * time.Second,
	}
}

// settings is the one list of names. Each row reads and writes its field of c.
func (c *Server) settings() []setting {
	return []setting{
		{"node-id", text(&c.NodeID), "permanent `id` of this node in the cluster"},
		{"data-dir", path(&c.DataDir), "`directory` for this node's log and snapshots"},
		{"log-store", word(&c.LogStore), "log store, `boltdb` or wal (default: the existing store, or boltdb in an empty directory); wal migrates a boltdb log irreversibly"},
		{"raft-addr", text(&c.RaftAddr), "listen for Raft traffic from other nodes at `host:port`"},
		{"raft-advertise", text(&c.RaftAdvertise), "Raft `host:port` that other nodes dial (default: this node's entry in peers, or raft-addr)"},
		{"grpc-addr", text(&c.GRPCAddr), "serve gRPC at `host:port`"},
		{"grpc-advertise", text(&c.GRPCAdvertise), "gRPC `host:port` that other nodes forward requests to (default: grpc-addr)"},
		{"http-addr", text(&c.HTTPAddr), "serve the HTTP API and the web UI at `host:port`; empty disables them on both API ports"},
		{"operator-addr", text(&c.OperatorAddr), "serve metrics, health checks, profiles and log levels at this loopback `host:port`; empty disables them"},
		{"operator-public", boolean(&c.OperatorPublic), "allow a non-loopback operator-addr; profiles can expose memory contents"},
		{"tls-cert", path(&c.TLSCert), "PEM `file` with the node's certificate (see decree cert issue node)"},
		{"tls-key", path(&c.TLSKey), "PEM `file` with the node's private key"},
		{"tls-ca", path(&c.TLSCA), "PEM `file` with the trusted CA certificates"},
		{"access-file", path(&c.AccessFile), "`file` with hashed tokens and per-identity limits (see decree token create)"},
		{"limit-rate", count(&c.LimitRate), "maximum requests per `second` for each identity on this node; 0 means unlimited"},
		{"limit-in-flight", count(&c.LimitInFlight), "maximum concurrent requests for each identity on this node; 0 means unlimited"},
		{"insecure", boolean(&c.Insecure), "allow non-loopback addresses without TLS or authentication"},
		{"peers", peers(&c.Peers), "initial members of a new cluster, including this node, as `id=host:port,...` with Raft addresses"},
		{"join", boolean(&c.Join), "wait to be added to a running cluster (see decree cluster add)"},
		{"log-level", word(&c.LogLevel), "log level: trace, debug, info, warn, error or off"},
		{"log-format", word(&c.LogFormat), "log format: text or json"},
		{"slow-transaction", duration(&c.SlowTransaction), "log the phases and branches of transactions that take at least this `time`; 0 disables it"},
		{"otlp-endpoint", text(&c.OTLPEndpoint), "send traces over HTTP to the OpenTelemetry collector at this `URL`; empty disables it"},
		{"trace-share", share(&c.TraceShare), "`share` of transactions to trace when the client sends no span, from 0 to 1"},
		{"heartbeat-timeout", duration(&c.HeartbeatTimeout), "start an election after this `time` without contact with a leader"},
		{"election-timeout", duration(&c.ElectionTimeout), "restart an election after this `time` without a winner"},
		{"leader-lease", duration(&c.LeaderLease), "step down as leader after this `time` without contact with a majority"},
		{"store-timeout", duration(&c.StoreTimeout), "exit if one disk write takes this `time`"},
		{"default-timeout", duration(&c.DefaultTimeout), "`time` limit for a transaction that sets no timeout"},
		{"max-timeout", duration(&c.MaxTimeout), "maximum `time` limit that a one-shot transaction may request"},
		{"prepare-timeout", duration(&c.PrepareTimeout), "`time` limit for one prepare call; 0 uses the transaction's timeout"},
		{"delivery-timeout", duration(&c.DeliveryTimeout), "`time` limit for one commit or abort call"},
		{"max-unfinished", count(&c.MaxUnfinished), "maximum number of unfinished transactions; new ones are rejected at the limit"},
		{"max-unfinished-per-participant", count(&c.MaxUnfinishedPerParticipant), "maximum number of unfinished transactions for each participant"},
		{"max-payload", size(&c.MaxPayload), "maximum size of a branch's payload in `bytes`, such as 512KiB"},
		{"participant-networks", field(&c.ParticipantNetworks, "networks", remote.ParseNetworks, remote.Networks.String), "allow services only at these `addresses`, such as 10.0.0.0/8,192.168.1.7; empty allows any"},
		{"retention", duration(&c.Retention), "`time` for which finished transactions and their idempotency keys are kept on disk"},
		{"max-retained", count(&c.MaxRetained), "number of recent transactions whose marker rows participants must keep"},
		{"disk-headroom", size(&c.DiskHeadroom), "reject new transactions when the data directory has fewer free `bytes` than this"},
		{"disk-reserve", size(&c.DiskReserve), "`bytes` reserved for this node's log, so that it can record decisions on a full disk"},
		{"stop-timeout", duration(&c.StopTimeout), "`time` limit for a graceful shutdown"},
		{"drain-delay", duration(&c.DrainDelay), "`time` to keep serving at shutdown while health checks fail, so that load balancers can react"},
	}
}

// leastClock is the shortest of Raft's clocks that does not take a busy scheduler
// for a dead leader.
const leastClock = 10 * time.Millisecond

// id is what names a node. Ids appear in logs, addresses of tools and file names.
var id = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$`)

// Validate reports every problem at once, each under its setting's name.
func (c Server) Validate() error {
	var p problems
	p.id("node-id", c.NodeID)
	if c.DataDir == "" {
		p.add("data-dir", "missing: set a directory that only this node uses")
	}
	c.validateAddresses(&p)
	c.validateSecurity(&p)
	c.validateMembers(&p)
	if c.LogStore != "" {
		p.oneOf("log-store", c.LogStore, string(cluster.BoltDB), string(cluster.WAL))
	}
	p.oneOf("log-level", c.LogLevel, "trace", "debug", "info", "warn", "error", "off")
	p.oneOf("log-format", c.LogFormat, "text", "json")
	c.validateBounds(&p)
	return errors.Join(p...)
}

func (c Server) validateAddresses(p *problems) {
	p.address("raft-addr", c.RaftAddr)
	p.address("grpc-addr", c.GRPCAddr)
	if c.HTTPAddr != "" {
		p.address("http-addr", c.HTTPAddr)
	}
	if c.OperatorAddr != "" {
		if err := operator.Check(c.OperatorAddr, c.OperatorPublic); err != nil {
			p.add("operator-addr", "%s", err)
		}
	}
	p.dialable("raft-advertise", c.AdvertisedRaft(), c.RaftAddr)
	p.dialable("grpc-advertise", c.AdvertisedGRPC(), c.GRPCAddr)

	listeners := map[string]string{}
	for _, l := range []struct{ name, addr string }{
		{"raft-addr", c.RaftAddr}, {"grpc-addr", c.GRPCAddr}, {"http-addr", c.HTTPAddr},
		{"operator-addr", c.OperatorAddr},
	} {
		if l.addr == "" || strings.HasSuffix(l.addr, ":0") {
			continue
		}
		addr := strings.ToLower(l.addr)
		if other, taken := listeners[addr]; taken {
			p.add(l.name, "%s is already used by %s", l.addr, other)
		}
		listeners[addr] = l.name
	}
}

func (c Server) validateMembers(p *problems) {
	switch {
	case c.Join && len(c.Peers) > 0:
		p.add("join", "cannot be combined with peers: use peers to create a cluster, or join to enter a running one")
	case !c.Join && len(c.Peers) == 0:
		p.add("peers", "missing: list the initial members, including this node (id=host:port,...), or set join")
	}
	if len(c.Peers) == 0 {
		return
	}
	addresses := map[string]string{}
	for _, peer := range c.Peers {
		p.id("peers", peer.ID)
		p.address("peers", peer.Addr)
		if other, taken := addresses[peer.Addr]; taken {
			p.add("peers", "%s and %s have the same address %s", other, peer.ID, peer.Addr)
		}
		addresses[peer.Addr] = peer.ID
	}
	own, found := c.Peers.find(c.NodeID)
	if !found && c.NodeID != "" {
		p.add("peers", "%s does not include this node, %s", c.Peers, c.NodeID)
	}
	if found && c.RaftAdvertise != "" && c.RaftAdvertise != own.Addr {
		p.add("raft-advertise", "%s does not match this node's address in peers, %s", c.RaftAdvertise, own.Addr)
	}
}

func (c Server) validateBounds(p *problems) {
	if c.TraceShare < 0 || c.TraceShare > 1 {
		p.add("trace-share", "%g: must be between 0 and 1", c.TraceShare)
	}
	if u, err := url.Parse(c.OTLPEndpoint); c.OTLPEndpoint != "" && (err != nil || u.Host == "" || u.Scheme != "http" && u.Scheme != "https") {
		p.add("otlp-endpoint", "%q: expected a URL such as http://127.0.0.1:4318", c.OTLPEndpoint)
	}
	for _, d := range []struct {
		name  string
		value time.Duration
	}{{"slow-transaction", c.SlowTransaction}, {"prepare-timeout", c.PrepareTimeout}} {
		if d.value < 0 {
			p.add(d.name, "%s: must not be negative", d.value)
		}
	}
	for _, d := range []struct {
		name  string
		value time.Duration
	}{
		{"heartbeat-timeout", c.HeartbeatTimeout}, {"election-timeout", c.ElectionTimeout},
		{"leader-lease", c.LeaderLease}, {"store-timeout", c.StoreTimeout},
		{"default-timeout", c.DefaultTimeout},
		{"max-timeout", c.MaxTimeout},
		{"delivery-timeout", c.DeliveryTimeout}, {"retention", c.Retention},
		{"stop-timeout", c.StopTimeout},
	} {
		if d.value <= 0 {
			p.add(d.name, "%s: must be greater than zero", d.value)
		}
	}
	for _, d := range []struct {
		name  string
		value time.Duration
	}{
		{"heartbeat-timeout", c.HeartbeatTimeout}, {"election-timeout", c.ElectionTimeout},
		{"leader-lease", c.LeaderLease}, {"store-timeout", c.StoreTimeout},
	} {
		if d.value > 0 && d.value < leastClock {
			p.add(d.name, "%s: must be at least %s", d.value, leastClock)
		}
	}
	for _, n := range []struct {
		name  string
		value int
	}{
		{"max-unfinished", c.MaxUnfinished}, {"max-payload", c.MaxPayload},
		{"max-unfinished-per-participant", c.MaxUnfinishedPerParticipant},
		{"max-retained", c.MaxRetained}, {"disk-headroom", c.DiskHeadroom}, {"disk-reserve", c.DiskReserve},
	} {
		if n.value <= 0 {
			p.add(n.name, "%d: must be greater than zero", n.value)
		}
	}
	if c.MaxPayload > fsm.MaxTransactionBytes {
		p.add("max-payload", "%d: exceeds the size limit of a transaction, %d bytes", c.MaxPayload, fsm.MaxTransactionBytes)
	}
	if c.Retention > 0 && c.Retention < node.MinRetention {
		p.add("retention", "%s: must be at least %s, so that it outlasts client retries", c.Retention, showDuration(node.MinRetention))
	}
	if c.DrainDelay < 0 {
		p.add("drain-delay", "%s: must not be negative", c.DrainDelay)
	}
	if c.StopTimeout > 0 && c.DrainDelay >= c.StopTimeout {
		p.add("drain-delay", "%s: must be less than stop-timeout (%s), which includes it", c.DrainDelay, c.StopTimeout)
	}
	p.ordered("leader-lease", c.LeaderLease, "heartbeat-timeout", c.HeartbeatTimeout)
	p.ordered("heartbeat-timeout", c.HeartbeatTimeout, "election-timeout", c.ElectionTimeout)
	p.ordered("default-timeout", c.DefaultTimeout, "max-timeout", c.MaxTimeout)
}

// AdvertisedRaft is the address that peers dial.
func (c Server) AdvertisedRaft() string {
	if c.RaftAdvertise != "" {
		return c.RaftAdvertise
	}
	if own, found := c.Peers.find(c.NodeID); found {
		return own.Addr
	}
	return c.RaftAddr
}

// AdvertisedGRPC is the address at which followers forward to this node.
func (c Server) AdvertisedGRPC() string { return cmp.Or(c.GRPCAdvertise, c.GRPCAddr) }

// problems collects what is wrong.
type problems []error

func (p *problems) add(name, format string, args ...any) {
	*p = append(*p, &Problem{Setting: name, Text: fmt.Sprintf(format, args...)})
}

func (p *problems) id(name, value string) {
	switch {
	case value == "":
		p.add(name, "missing: a node needs an id, such as n1")
	case !id.MatchString(value):
		p.add(name, "%q: use at most 64 letters, digits, '.', '_' and '-', and start with a letter or digit", value)
	}
}

func (p *problems) address(name, value string) {
	if _, err := splitAddress(value); err != nil {
		p.add(name, "%q: expected host:port", value)
	}
}

// dialable refuses an address that only a listener can use, such as 0.0.0.0.
func (p *problems) dialable(name, value, listen string) {
	host, err := splitAddress(value)
	if err != nil {
		if value != listen { // else reported there
			p.add(name, "%q: expected host:port", value)
		}
		return
	}
	if ip := net.ParseIP(host); host == "" || (ip != nil && ip.IsUnspecified()) {
		p.add(name, "missing: other nodes cannot dial %s, so set an address that they can reach", value)
	}
}

func (p *problems) oneOf(name, value string, allowed ...string) {
	if !slices.Contains(allowed, value) {
		p.add(name, "%q: expected one of %s", value, strings.Join(allowed, ", "))
	}
}

func (p *problems) ordered(low string, l time.Duration, high string, h time.Duration) {
	if l > 0 && h > 0 && l > h {
		p.add(low, "%s: must not exceed %s (%s)", l, high, h)
	}
}

func splitAddress(address string) (host string, err error) {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return "", err
	}
	_, err = strconv.ParseUint(port, 10, 16)
	return host, err
}
