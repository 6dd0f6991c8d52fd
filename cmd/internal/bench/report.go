package bench

import (
	"strings"
	"time"

	hdr "github.com/HdrHistogram/hdrhistogram-go"
)

// Report holds a run's results and is the output of -o json. Latencies are in microseconds, and
// shares range from 0 to 1.
type Report struct {
	Version string    `json:"version"` // of the binary under load
	Started time.Time `json:"started"`
	Machine Machine   `json:"machine"`
	Setting Setting   `json:"setting"`

	// Steps are the loads in the order of the ramp, each with all of its rounds.
	Steps []StepReport `json:"steps,omitempty"`
	// Failovers has one result for each round of a failover run.
	Failovers []Failover `json:"failovers,omitempty"`
	// Bursts are the rounds of a run in which contention starts and then stops.
	Bursts []Burst `json:"bursts,omitempty"`
}

// Setting records the run's configuration.
type Setting struct {
	Own               bool    `json:"own_cluster"` // started for the run, on this machine
	Nodes             int     `json:"nodes,omitempty"`
	Groups            int     `json:"groups,omitempty"` // the number of clusters; absent for one
	ServerArgs        string  `json:"server_args,omitempty"`
	Participants      string  `json:"participants"` // a kind, such as trivial or postgres, or the names of others
	ParticipantsCount int     `json:"participants_count"`
	Rows              int     `json:"rows,omitempty"` // in each database; absent unless the participants are databases
	Zipf              float64 `json:"zipf,omitempty"`
	HotSeconds        float64 `json:"hot_s,omitempty"`
	Branches          int     `json:"branches"`
	PayloadBytes      int     `json:"payload_bytes,omitempty"`
	Abort             float64 `json:"abort"`
	ReadOnly          float64 `json:"read_only"`
	Keys              bool    `json:"keys,omitempty"` // every transaction has an idempotency key
	Wait              string  `json:"wait"`           // decision or delivery
	Connections       int     `json:"connections"`
	InFlight          int     `json:"in_flight"` // at most, in an open loop
	WarmupSeconds     float64 `json:"warmup_s"`
	DurationSeconds   float64 `json:"duration_s"`
	Rounds            int     `json:"rounds"`
}

// StepReport holds the results for one load level.
type StepReport struct {
	Step
	Rounds  []Round `json:"rounds"`
	Summary Summary `json:"summary"`
}

// Round is one measurement of a load.
type Round struct {
	Decree Measured `json:"decree"`
}

// Measured holds the results for one measured interval.
type Measured struct {
	Seconds    float64 `json:"seconds"`
	Throughput float64 `json:"tx_per_s"` // transactions that got an outcome
	CommitRate float64 `json:"commits_per_s"`
	Committed  uint64  `json:"committed"`
	Aborted    uint64  `json:"aborted"`
	Failed     uint64  `json:"failed"` // no outcome in time
	Shed       uint64  `json:"shed"`   // due in an open loop and never begun
	Fault      string  `json:"fault,omitempty"`
	// InOrder is the share of transactions that the leader prepared in order. It is measured
	// only if the participants are databases.
	InOrder float64 `json:"prepared_in_order,omitempty"`

	Latency Latency `json:"latency_us"`
	// CPU is in microseconds per transaction. It is absent for an external cluster.
	CPU *ByRole `json:"cpu_us_per_tx,omitempty"`
	// Switches counts voluntary context switches per transaction. It is absent for an external
	// cluster.
	Switches *ByRole `json:"switches_per_tx,omitempty"`
	Log      Log     `json:"log"`

	// Leader names the leader of each group at the end of the interval. Elections counts the
	// elections during it.
	Leader    string `json:"leader"`
	Elections uint64 `json:"elections"`
}

// Latency of the transactions that got an outcome, in microseconds.
type Latency struct {
	Mean float64 `json:"mean"`
	P50  int64   `json:"p50"`
	P90  int64   `json:"p90"`
	P99  int64   `json:"p99"`
	P999 int64   `json:"p99.9"`
	Max  int64   `json:"max"`
}

func latencyOf(h *hdr.Histogram) Latency {
	return Latency{
		Mean: h.Mean(), P50: h.ValueAtQuantile(50), P90: h.ValueAtQuantile(90),
		P99: h.ValueAtQuantile(99), P999: h.ValueAtQuantile(99.9), Max: h.Max(),
	}
}

// ByRole is what something costs, summed over the processes of each role.
type ByRole struct {
	All          float64 `json:"all"`
	Leader       float64 `json:"leader"`
	Followers    float64 `json:"followers"`
	Participants float64 `json:"participants"`
	Clients      float64 `json:"clients"`
}

// Log is a transaction's cost in the replicated log, as the leader counts it. Entries counts
// raft.Log entries with commands, and Bytes is their size. DiskBytes is everything that the leader
// wrote to disk, including log store pages and snapshots.
type Log struct {
	Entries   float64 `json:"entries_per_tx"`
	Bytes     float64 `json:"bytes_per_tx"`
	DiskBytes float64 `json:"disk_bytes_per_tx"`
}

// measured computes an interval's results from the clients' counts and the readings at both ends.
func (c *cluster) measured(load *counted, from, to reading) Measured {
	span := to.at.Sub(from.at)
	done := load.done()
	m := Measured{
		Seconds: span.Seconds(), Throughput: float64(done) / span.Seconds(), CommitRate: float64(load.answers[committed]) / span.Seconds(),
		Committed: load.answers[committed], Aborted: load.answers[aborted], Failed: load.answers[failed], Shed: load.shed,
		Latency: latencyOf(load.latency),
	}
	var leaders []string
	var entries, bytes uint64
	sameCounters := true // Each node counts from its own start.
	for i, leader := range to.leaders {
		before := from.leaders[i]
		leaders = append(leaders, leader.GetLeader())
		m.Elections += max(leader.GetEpoch(), before.GetEpoch()) - before.GetEpoch()
		sameCounters = sameCounters && leader.GetNode() == before.GetNode() && leader.GetEntries() >= before.GetEntries()
		entries += leader.GetEntries() - before.GetEntries()
		bytes += leader.GetEntryBytes() - before.GetEntryBytes()
	}
	m.Leader = strings.Join(leaders, ",")
	if load.fault != nil {
		m.Fault = load.fault.Error()
	}
	if done == 0 {
		return m
	}
	each := func(n float64) float64 { return n / float64(done) }
	m.InOrder = min(max(each(to.inOrder-from.inOrder), 0), 1) // reruns count twice, and a dead node not at all
	if m.Elections == 0 && sameCounters {
		m.Log.Entries, m.Log.Bytes = each(float64(entries)), each(float64(bytes))
	}
	if c.supervisor == nil {
		return m
	}
	m.CPU, m.Switches = &ByRole{}, &ByRole{}
	for name, after := range to.process {
		before := from.process[name]
		part := c.roleOf(name, leaders)
		m.CPU.add(part, each(float64((after.cpu - before.cpu).Microseconds())))
		m.Switches.add(part, each(float64(after.switches-before.switches)))
		if part == leading {
			m.Log.DiskBytes += each(float64(after.written - before.written))
		}
	}
	return m
}

// add counts a process's share to its role.
func (c *ByRole) add(part role, n float64) {
	switch part {
	case leading:
		c.Leader += n
	case following:
		c.Followers += n
	case participating:
		c.Participants += n
	case asking:
		c.Clients += n
	}
	c.All += n
}
