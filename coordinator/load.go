package coordinator

import (
	"maps"
	"slices"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/prepare/admission"
	"github.com/decree-tx/decree/coordinator/internal/prepare/batching"
	"github.com/decree-tx/decree/participants"
)

// LoadReport describes how busy the participants and their servers are. The lists are sorted by name, and have only
// those that this leader has used.
type LoadReport struct {
	Participants []ParticipantLoad
	Servers      []ServerLoad
	Suspended    []SuspendedBatches
}

// SuspendedBatches names a set of databases whose submissions currently run alone although they allow batches.
type SuspendedBatches = batching.Suspended

// Pressure describes the transactions that a participant or server keeps from starting.
type Pressure struct {
	Waiting int           // transactions that wait for it to have room
	Wait    time.Duration // how long the oldest of them has waited
	Refused uint64        // transactions that got BUSY because of it, since this node became the leader
	// Bottleneck means that it has caused a refusal in the last ten seconds, or that Wait is at least a second.
	Bottleneck bool
}

// ParticipantLoad is the load of one participant.
type ParticipantLoad struct {
	Name string
	Pressure
	Preparing, PrepareLimit   int     // admitted branches that have not voted, and their current limit
	Delivering, DeliveryLimit int     // commits and aborts in flight, and their current limit
	Rate                      float64 // votes per second while it was last fully used; 0 if it never was
}

// ServerLoad is the load of one database server.
type ServerLoad struct {
	participants.Server
	Participants []string // sorted
	Pressure
	SlotsInUse int // the prepared slots that admitted transactions have reserved
}

// Load returns the current load, which is empty on a follower.
func (c *Coordinator) Load() (report LoadReport) {
	t := c.current()
	if t == nil {
		return report
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	now, servers := time.Now(), map[string]ServerLoad{}
	for _, name := range t.pool.Names() {
		q := t.queue(name)
		stats, deliveries := t.prepares.Stats(t.prepares.Participant(name), now), q.deliveries.Stats()
		report.Participants = append(report.Participants, ParticipantLoad{
			Name: name, Pressure: pressureOf(stats, now), Rate: stats.Rate,
			Preparing: stats.Used, PrepareLimit: q.load.Prepares.Current(),
			Delivering: deliveries.Calls, DeliveryLimit: q.deliveries.Limit(),
		})
		capacity, _ := q.driver.Capacity()
		if server := capacity.Server; server.Name != "" {
			servers[server.Name] = ServerLoad{Server: server, Participants: append(servers[server.Name].Participants, name)}
		}
	}
	for _, name := range slices.Sorted(maps.Keys(servers)) {
		server, stats := servers[name], t.prepares.ServerStats(name, now)
		server.Pressure, server.SlotsInUse = pressureOf(stats, now), stats.Used
		report.Servers = append(report.Servers, server)
	}
	report.Suspended = t.prepares.Suspended(now)
	return report
}

func pressureOf(s admission.Stats, now time.Time) Pressure {
	return Pressure{
		Waiting: s.Waiting, Wait: s.Wait, Refused: s.Refusals,
		Bottleneck: s.Wait >= time.Second || now.Sub(s.RefusedAt) < 10*time.Second,
	}
}
