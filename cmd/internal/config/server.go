// Package config loads the configuration of `decree server`. Flags override DECREE_* variables,
// which override the YAML file, which overrides the defaults.
//
// The package defines the settings and the constraints between them, and reports the problems in
// all sources at once. An unknown name is an error in every source.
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
	"github.com/decree-tx/decree/cmd/internal/backup"
	"github.com/decree-tx/decree/cmd/internal/operator"
	"github.com/decree-tx/decree/coordinator/node"
	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/participants/remote"
)

// Server is the configuration of one coordinator node. A setting's name is its
// flag (--grpc-addr), its variable (DECREE_GRPC_ADDR) and its YAML key
// (grpc_addr).
type Server struct {
	// NodeID is the node's permanent name in the cluster. It consists of at most 64 letters,
	// digits, '.', '_' and '-', and starts with a letter or digit.
	NodeID string
	// DataDir holds the node's log and snapshots. It belongs to one node permanently.
	DataDir string
	// LogStore selects the log store in DataDir: boltdb or wal. Starting with wal migrates a boltdb
	// log irreversibly. An empty value keeps the existing store, or selects boltdb in an empty
	// directory.
	LogStore string

	// RaftAddr is the listen address for Raft traffic. RaftAdvertise is the address that peers
	// dial. It defaults to the node's entry in Peers, and then to RaftAddr.
	RaftAddr      string
	RaftAdvertise string
	// GRPCAddr serves clients and forwarding followers; GRPCAdvertise is what
	// followers dial, by default GRPCAddr.
	GRPCAddr      string
	GRPCAdvertise string
	// HTTPAddr serves JSON over HTTP. An empty value disables it.
	HTTPAddr string
	// OperatorAddr serves metrics, health checks, profiles (net/http/pprof) and log levels. An
	// empty value disables it. It must be a loopback address unless OperatorPublic is set, because
	// it has no authentication and profiles can expose memory contents.
	OperatorAddr   string
	OperatorPublic bool

	// TLSCert, TLSKey and TLSCA are PEM files with the node's certificate (for the identity
	// decree:///node/<name>), its key, and the CAs that verify all other certificates. When they
	// are set, the Raft, gRPC and HTTP addresses use TLS 1.3, Raft accepts only nodes, and every
	// call must be authenticated. The files are reloaded while the node runs.
	TLSCert string
	TLSKey  string
	TLSCA   string
	// AccessFile holds hashed tokens and per-identity limits (see transport/access).
	AccessFile string
	// LimitRate (calls per second) and LimitInFlight limit each identity's calls to this node,
	// unless the access file sets limits for it. Zero means no limit.
	LimitRate     int
	LimitInFlight int
	// Insecure allows plaintext on addresses other than loopback.
	Insecure bool
	// AnonymousOperators lets every caller administer a node without TLS.
	AnonymousOperators bool
	// HTTPHosts lists more host names that HTTP requests without TLS may use.
	HTTPHosts []string

	// Peers lists the initial members of a new cluster, including this node. It must be the same on
	// every node, and is ignored after the first start.
	Peers Peers
	// Join makes an empty node wait until a running cluster admits it.
	Join bool
	// AutoAdmit lets the leader admit an empty or removed node without an operator.
	AutoAdmit bool

	LogLevel  string // trace, debug, info, warn, error or off
	LogFormat string // text or json
	// SlowTransaction is the threshold for logging a transaction with its phases and branches. Zero
	// disables that.
	SlowTransaction time.Duration
	// OTLPEndpoint is the HTTP URL of an OpenTelemetry collector. If it is empty, tracing is off
	// unless OTEL_EXPORTER_OTLP_ENDPOINT is set. TraceShare is the sampling rate, from 0 to 1, for
	// transactions whose client sends no span.
	OTLPEndpoint string
	TraceShare   float64

	// The Raft timeouts. A partitioned leader steps down within LeaderLease, and a follower starts
	// an election after HeartbeatTimeout.
	HeartbeatTimeout time.Duration
	ElectionTimeout  time.Duration
	LeaderLease      time.Duration
	// StoreTimeout bounds one log write. A node exits if its disk hangs for this long, so that
	// another node can lead.
	StoreTimeout time.Duration

	// DefaultTimeout applies to transactions that set no timeout. MaxTimeout is the longest timeout
	// that a one-shot transaction may request.
	DefaultTimeout time.Duration
	MaxTimeout     time.Duration
	// PrepareTimeout bounds one prepare call. If it is 0, only the transaction's timeout applies.
	// DeliveryTimeout bounds one commit or abort call.
	PrepareTimeout  time.Duration
	DeliveryTimeout time.Duration

	// MaxUnfinished bounds the number of transactions in progress, and MaxUnfinishedPerParticipant
	// the number that involve any one participant.
	MaxUnfinished               int
	MaxUnfinishedPerParticipant int
	// MaxPayload bounds one branch's payload in bytes.
	MaxPayload int
	// ParticipantNetworks restricts the networks in which participant services may be, regardless
	// of their registrations. An empty value allows all networks.
	ParticipantNetworks remote.Networks

	// Retention is how long a finished transaction and its idempotency key are kept.
	// MaxRetained bounds the finished transactions whose marker rows participants keep.
	Retention   time.Duration
	MaxRetained int

	// DiskHeadroom is the free space in DataDir, in bytes, below which a leader rejects new
	// transactions. DiskReserve is how much the log can still grow if something else fills the
	// disk.
	DiskHeadroom int
	DiskReserve  int

	// BackupTo is where the leader saves a backup every BackupInterval. The zero value disables
	// that. BackupKeep is the number of this cluster's backups to keep there.
	BackupTo       backup.Location
	BackupInterval time.Duration
	BackupKeep     int

	OnOldBackups string // warn or wait
	OnLostLog    string // halt or warn

	// StopTimeout bounds a graceful stop, which transfers leadership and completes the calls in
	// flight. For the first DrainDelay of that time the node serves normally but fails its health
	// checks, so that load balancers can react.
	StopTimeout time.Duration
	DrainDelay  time.Duration
}

// Default returns the default configuration. It listens only on loopback, so exposing a node is an
// explicit choice.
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
		BackupInterval:              time.Hour,
		BackupKeep:                  24,
		OnOldBackups:                "wait",
		OnLostLog:                   "halt",
		StopTimeout:                 10 * time.Second,
	}
}

// settings returns the table of all settings. Each row is bound to its field in c.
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
		{"insecure", boolean(&c.Insecure), "allow non-loopback addresses without TLS"},
		{"anonymous-operators", boolean(&c.AnonymousOperators), "without TLS, let every caller change the cluster and read the node's secrets, with no operator token"},
		{"http-hosts", field(&c.HTTPHosts, "names", parseHosts, joinEndpoints), "more host `names` that HTTP requests without TLS may use, such as decree.example.com; * allows any"},
		{"peers", peers(&c.Peers), "initial members of a new cluster, including this node, as `id=host:port,...` with Raft addresses"},
		{"join", boolean(&c.Join), "wait to be added to a running cluster (see decree cluster add)"},
		{"auto-admit", boolean(&c.AutoAdmit), "admit empty nodes to the running cluster without an operator; a removed node erases its data when it restarts, and rejoins"},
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
		{"backup-to", location(&c.BackupTo), "save scheduled backups in this `location`, a directory or s3://bucket/prefix; empty disables them"},
		{"backup-interval", duration(&c.BackupInterval), "`time` between scheduled backups"},
		{"backup-keep", count(&c.BackupKeep), "number of scheduled backups to keep"},
		{"on-old-backups", word(&c.OnOldBackups), "what empty nodes do if backup-to has backups of an earlier cluster with the same nodes: wait waits for a restore, and warn starts a new cluster, in which every idempotency key can run again"},
		{"on-lost-log", word(&c.OnLostLog), "what the cluster does if a database or a node proves that its log has lost commits: halt, or warn and risk contradicting them"},
		{"stop-timeout", duration(&c.StopTimeout), "`time` limit for a graceful shutdown"},
		{"drain-delay", duration(&c.DrainDelay), "`time` to keep serving at shutdown while health checks fail, so that load balancers can react"},
	}
}

// minRaftTimeout is the minimum Raft timeout. Below it, a scheduling delay would look like a dead
// leader.
const minRaftTimeout = 10 * time.Millisecond

// id matches a valid node ID. IDs appear in logs, addresses and file names.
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
	p.oneOf("on-old-backups", c.OnOldBackups, "warn", "wait")
	p.oneOf("on-lost-log", c.OnLostLog, "halt", "warn")
	c.validateBounds(&p)
	c.validateBackups(&p)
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
		if d.value > 0 && d.value < minRaftTimeout {
			p.add(d.name, "%s: must be at least %s", d.value, minRaftTimeout)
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

// problems collects validation errors.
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
		if value != listen { // Otherwise the listen address has already been reported.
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
