package troubles

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

// maxNamed keeps a server with hundreds of participants from filling the screen.
const maxNamed = 3

// A Bottleneck is a participant or a database server that keeps transactions from starting. That is not a
// Trouble, because the same load may commit in full. [Clients] reports it once most requests fail.
type Bottleneck struct {
	Kind    string `json:"kind"` // participant or server
	Name    string `json:"name"`
	Waiting uint32 `json:"waiting"`
	Refused uint64 `json:"refused"`

	note string
}

// Bottlenecks returns those in the leader's view, which may be nil. The longest queue comes first.
func Bottlenecks(leader *decreev1.View) (found []Bottleneck) {
	add := func(kind, name string, p *decreev1.Pressure, note string) {
		if n := p.GetWaiting(); n > 0 {
			note += fmt.Sprintf(" Transactions waiting to start: %d, for up to %s.", n, p.GetWait().AsDuration().Round(time.Millisecond))
		}
		if n := p.GetRefused(); n > 0 {
			note += fmt.Sprintf(" Refusals by this leader: %d.", n)
		}
		found = append(found, Bottleneck{kind, name, p.GetWaiting(), p.GetRefused(), note})
	}
	for _, s := range leader.GetServers() {
		if s.GetPressure().GetBottleneck() {
			add("server", s.GetName(), s.GetPressure(), fmt.Sprintf("The prepared slots of the database server %s (%s) are a bottleneck.", s.GetName(), someOf(s.GetParticipants())))
		}
	}
	for _, l := range leader.GetLoads() {
		if !l.GetPressure().GetBottleneck() {
			continue
		}
		note := l.GetParticipant() + " is a bottleneck"
		if rate := l.GetVotesPerSecond(); rate >= 2 {
			note += fmt.Sprintf(", at about %.0f transactions a second", rate)
		}
		add("participant", l.GetParticipant(), l.GetPressure(), note+".")
	}
	slices.SortStableFunc(found, func(a, b Bottleneck) int { return cmp.Compare(b.Waiting, a.Waiting) })
	return found
}

// BottleneckNotes describes the worst bottlenecks and the first suspended batches, and summarizes the others.
func BottleneckNotes(leader *decreev1.View) (notes []string) {
	var others []string
	for i, b := range Bottlenecks(leader) {
		if i < maxNamed {
			notes = append(notes, b.note)
		} else {
			others = append(others, b.Name)
		}
	}
	if len(others) > 0 {
		notes = append(notes, "Other bottlenecks: "+someOf(others)+".")
	}
	for i, s := range leader.GetSuspendedBatches() {
		if i == maxNamed {
			return append(notes, fmt.Sprintf("Other sets of databases with suspended batches: %d.", len(leader.GetSuspendedBatches())-i))
		}
		notes = append(notes, "Batches at "+someOf(s.GetParticipants())+" are suspended because "+s.GetReason()+".")
	}
	return notes
}

// Server describes a database server in one line.
func Server(s *decreev1.ServerLoad) string {
	line := fmt.Sprintf("%s (%s): connections %s", s.GetName(), someOf(s.GetParticipants()), share(s.GetConnections(), s.GetConnectionBudget()))
	if s.GetPreparedSlots() > 0 {
		line += ", reserved slots " + share(s.GetPreparedSlotsInUse(), s.GetPreparedSlots())
	}
	return line
}

func share(used, limit uint32) string {
	if limit == 0 {
		return strconv.Itoa(int(used))
	}
	return fmt.Sprintf("%d of %d", used, limit)
}

func someOf(names []string) string {
	if len(names) <= maxNamed {
		return And(names)
	}
	return fmt.Sprintf("%s and %d more", strings.Join(names[:maxNamed], ", "), len(names)-maxNamed)
}
