package bench

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/decree-tx/decree/transport/client"
)

// The kinds of participants that a bench starts itself.
const (
	Trivial = "trivial" // stateless, and votes yes immediately
	KV      = "kv"      // decree's durable key-value store

	// These kinds are two throwaway database servers, between which the load makes transfers.
	Postgres        = "postgres" // two PostgreSQL servers
	PostgresMariaDB = "postgres+mariadb"
	PostgresMySQL   = "postgres+mysql"
)

// Configuration limits. Beyond them the load generator would be the bottleneck, or the run would
// take more than a working day.
const (
	maxClients      = 100_000
	maxRate         = 1_000_000
	maxBranches     = 64
	maxParticipants = 64
	maxPayload      = 1 << 20
	maxDuration     = time.Hour
	maxRounds       = 100
	maxNodes        = 5
	maxGroups       = 12
	maxRows         = 1_000_000 // more could not be inserted within the timeout of the start
	maxZipf         = 10
)

// defaultRows is enough rows that uniformly chosen transfers almost never wait for each other.
const defaultRows = 100_000

// Config describes a benchmark. Defaults returns a valid one.
type Config struct {
	// Binary is the decree binary that runs the nodes and the participants.
	Binary string
	// Dir keeps the data and logs, in a new subdirectory for each cluster. If it is empty, a
	// temporary directory is used and removed afterwards.
	Dir string
	// Out receives human-readable progress, about one line per second.
	Out io.Writer
	// Version is the binary's version, for the report.
	Version string

	// Endpoints selects an existing cluster, and Targets lists its participants and their payloads.
	// Without Endpoints, the benchmark starts Nodes nodes and its own participants.
	Endpoints []string
	Targets   []Target
	Nodes     int
	// Security has the credentials for the cluster at Endpoints.
	Security client.Security
	// RequestTimeout bounds each transaction, and each wait for the cluster at Endpoints.
	RequestTimeout time.Duration
	// OnLoad, if set, is called before the first transaction is sent to the cluster at Endpoints.
	OnLoad func()
	// Groups is the number of clusters, each with Nodes nodes and the same participants.
	// Transactions are sharded among them by txid.
	Groups int
	// LogStore is the nodes' --log-store; empty is their default.
	LogStore string
	// TLS enables TLS and authentication between the nodes and clients, with certificates created
	// for the run. Participants still use plaintext.
	TLS bool
	// ServerArgs are further arguments of every node.
	ServerArgs []string
	// Participants is one of the kinds above, and ParticipantsCount how many are registered.
	// Trivial and KV participants live in participantProcesses processes at most.
	Participants      string
	ParticipantsCount int
	// Rows is the number of accounts in each database. Transfers choose among them uniformly, or
	// by a Zipf distribution with the exponent Zipf if that is not 0.
	Rows int
	Zipf float64
	// HotFor, if not 0, moves all transfers to one row per database for this long, between
	// Warmup and Duration.
	HotFor time.Duration

	// Steps are the load levels, which run in order.
	Steps []Step
	// InFlight bounds the concurrent transactions in an open loop. Any beyond that are shed and
	// counted.
	InFlight int
	// Connections is how many SDK clients the load shares.
	Connections int

	// Branches is the number of branches in a transaction, at different participants if there are
	// enough. Payload is the size of each in bytes.
	Branches, Payload int
	Wait              client.Wait
	// Abort is the share of transactions, from 0 to 1, in which one branch votes no. ReadOnly is
	// the share in which all branches are read-only.
	Abort, ReadOnly float64
	// Keys puts a distinct idempotency key on every transaction.
	Keys bool

	// Duration is the length of the measurement, which starts after Warmup.
	Duration, Warmup time.Duration
	// Rounds is how often each step is measured; the report has the medians.
	Rounds int

	// KillLeaderAt and TransferLeaderAt are the times after the warm-up at which the leader is
	// killed or transfers leadership. Zero means never.
	KillLeaderAt, TransferLeaderAt time.Duration

	// Profile is the directory for a CPU profile of each process; empty for none.
	Profile string
}

// Step is one load level. In a closed loop, each of Clients runs one transaction at a time. In an
// open loop, Rate transactions start per second, whether or not earlier ones have finished.
type Step struct {
	Clients int     `json:"clients,omitempty"`
	Rate    float64 `json:"rate,omitempty"`
}

func (s Step) String() string {
	if s.open() {
		return fmt.Sprintf("%s/s", Thousands(s.Rate))
	}
	if s.Clients == 1 {
		return "1 client"
	}
	return fmt.Sprintf("%s clients", Thousands(float64(s.Clients)))
}

func (s Step) open() bool { return s.Rate > 0 }

// Target is a registered participant and the payload for its branches. {n} in the payload is
// replaced with the transaction's number, so that transactions can avoid conflicts.
type Target struct{ Participant, Payload string }

// Defaults returns the configuration of `decree bench` without flags.
func Defaults() Config {
	return Config{
		Nodes: 3, Groups: 1, Participants: Trivial, ParticipantsCount: 2, Rows: defaultRows,
		Steps: []Step{{Clients: 64}}, InFlight: 10_000, Connections: 1,
		Branches: 2, Payload: 100, Wait: client.WaitDecision,
		Duration: 10 * time.Second, Warmup: 2 * time.Second, Rounds: 1, RequestTimeout: callTimeout,
	}
}

// Validate reports every problem at once, each under its flag's name.
func (c Config) Validate() error {
	var p problems
	if !slices.Contains([]string{Trivial, KV}, c.Participants) && !c.Databases() {
		p.add("participants", "%q: expected trivial, kv, postgres, postgres+mariadb or postgres+mysql", c.Participants)
	}
	p.count("nodes", c.Nodes, 1, maxNodes)
	p.count("groups", c.Groups, 1, maxGroups)
	p.count("participants-count", c.ParticipantsCount, 1, maxParticipants)
	p.count("in-flight", c.InFlight, 1, maxClients)
	p.count("connections", c.Connections, 1, maxClients)
	p.count("branches", c.Branches, 1, maxBranches)
	p.count("payload", c.Payload, 1, maxPayload)
	p.count("rounds", c.Rounds, 1, maxRounds)
	p.time("duration", c.Duration, time.Millisecond, maxDuration)
	p.time("warmup", c.Warmup, 0, maxDuration)
	p.time("patience", c.RequestTimeout, time.Millisecond, maxDuration)
	c.validateSteps(&p)
	c.validateMix(&p)
	c.validateKind(&p)
	c.validateDatabases(&p)
	return errors.Join(p...)
}

func (c Config) validateSteps(p *problems) {
	if len(c.Steps) == 0 {
		p.add("ramp", "needs at least one step")
	}
	for _, s := range c.Steps {
		if s.open() && s.Rate > maxRate {
			p.add("rate", "%g: must be greater than 0 and at most %d", s.Rate, maxRate)
		}
		if !s.open() {
			p.count("clients", s.Clients, 1, maxClients)
		}
	}
}

func (c Config) validateMix(p *problems) {
	for name, share := range map[string]float64{"abort": c.Abort, "read-only": c.ReadOnly} {
		if share < 0 || share > 1 {
			p.add(name, "%g: must be between 0%% and 100%%", share)
		}
	}
	if c.Abort+c.ReadOnly > 1 {
		p.add("abort", "and --read-only add up to more than 100%%")
	}
	if len(c.Targets) > 0 && c.Abort+c.ReadOnly > 0 {
		p.add("abort", "and --read-only need the benchmark's own participants, which vote as the payload instructs")
	}
}

// validateKind rejects incompatible options.
func (c Config) validateKind(p *problems) {
	if (len(c.Endpoints) > 0) != (len(c.Targets) > 0) {
		p.add("endpoints", "and --participant must be set together")
	}
	failover := c.failover()
	if c.KillLeaderAt > 0 && c.TransferLeaderAt > 0 {
		p.add("kill-leader-at", "and --transfer-leader-at are mutually exclusive")
	}
	if failover && len(c.Endpoints) > 0 {
		p.add("endpoints", "cannot be combined with --kill-leader-at or --transfer-leader-at: the benchmark injects faults only into its own cluster")
	}
	if failover && len(c.Steps) > 1 {
		p.add("kill-leader-at", "and --transfer-leader-at cannot be combined with --ramp")
	}
	if failover && c.Nodes < 3 {
		p.add("kill-leader-at", "and --transfer-leader-at need three nodes")
	}
	for name, at := range map[string]time.Duration{"kill-leader-at": c.KillLeaderAt, "transfer-leader-at": c.TransferLeaderAt} {
		if at < 0 || at >= c.Duration && at > 0 {
			p.add(name, "%s: must be less than --duration (%s)", at, c.Duration)
		}
	}
	if c.Groups > 1 && (failover || len(c.Endpoints) > 0) {
		p.add("groups", "cannot be combined with --kill-leader-at, --transfer-leader-at or --endpoints, which apply to a single cluster")
	}
}

// failover reports whether the leader is replaced during the measurement.
func (c Config) failover() bool { return c.KillLeaderAt > 0 || c.TransferLeaderAt > 0 }

// Databases reports whether the participants are database servers that the bench starts.
func (c Config) Databases() bool {
	_, ok := secondEngine(c.Participants)
	return ok
}

func (c Config) validateDatabases(p *problems) {
	if !c.Databases() {
		if c.Rows != defaultRows || c.Zipf != 0 || c.HotFor != 0 {
			p.add("participants", "must name databases, such as postgres, for --rows, --zipf and --hot-for")
		}
		return
	}
	p.count("rows", c.Rows, 1, maxRows)
	p.time("hot-for", c.HotFor, 0, maxDuration)
	if !(c.Zipf >= 0 && c.Zipf <= maxZipf) {
		p.add("zipf", "%g: must be between 0 and %d", c.Zipf, maxZipf)
	}
	if d := Defaults(); c.Branches != d.Branches || c.Payload != d.Payload || c.ParticipantsCount != d.ParticipantsCount ||
		c.Abort+c.ReadOnly > 0 || c.Groups > 1 || len(c.Endpoints) > 0 {
		p.add("participants", "%s cannot be combined with --branches, --payload, --participants-count, --abort, --read-only, "+
			"--groups or --endpoints", c.Participants)
	}
	if c.HotFor > 0 && (len(c.Steps) > 1 || c.failover() || c.Profile != "") {
		p.add("hot-for", "cannot be combined with --ramp, --kill-leader-at, --transfer-leader-at or --profile")
	}
}

// serverArgs returns the additional arguments for each node.
func (c Config) serverArgs() []string {
	if c.LogStore == "" {
		return c.ServerArgs
	}
	return append([]string{"--log-store", c.LogStore}, c.ServerArgs...)
}

// problems collects validation errors.
type problems []error

func (p *problems) add(name, format string, args ...any) {
	*p = append(*p, fmt.Errorf("--%s %s", name, fmt.Sprintf(format, args...)))
}

func (p *problems) count(name string, n, least, most int) {
	if n < least || n > most {
		p.add(name, "%d: must be between %d and %d", n, least, most)
	}
}

func (p *problems) time(name string, d, least, most time.Duration) {
	if d < least || d > most {
		p.add(name, "%s: must be between %s and %s", d, least, most)
	}
}
