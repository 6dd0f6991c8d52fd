package sqldriver

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/google/uuid"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// markPrefix keeps marks outside the key range of every cluster.
const markPrefix = "decree-server-"

// NewMark returns a key for the marker table that no server has.
func NewMark() string { return markPrefix + uuid.NewString() }

// OriginMark returns the key of the row that says that a marker table was once in the database with an identity.
func OriginMark(identity string) string { return markPrefix + "of-" + Fingerprint(identity) }

// These bounds keep a record below txn.MaxLineage.
const (
	maxFormer = 32
	maxRivals = 8
	maxHost   = 128
)

// lineage is the content of a participants.Lineage. A record of a release before 0.4.0 has only ID, Timeline,
// Mark and Former. One of 0.4.0 lacks Host, RivalHost and ListedBy, which each survey fills in again.
type lineage struct {
	Instance string   `json:"instance,omitempty"` // txn.InstanceOf requires this to be first
	Location string   `json:"location,omitempty"`
	ID       string   `json:"id"`
	Timeline uint64   `json:"timeline,omitempty"`
	Mark     string   `json:"mark,omitempty"`   // empty until there has been a second writable server
	Former   []string `json:"former,omitempty"` // the IDs of servers that were replaced or rejected
	// Rivals are the IDs of servers that were writable at the same time as this one.
	Rivals []string `json:"rivals,omitempty"`
	// Lookalike is true if one of them had this server's ID and location.
	Lookalike bool `json:"lookalike,omitempty"`
	// PausedBy names the participant whose DSN leads to another writable server.
	PausedBy string `json:"paused_by,omitempty"`
	// Host names this server in messages, and RivalHost the other one of a pause.
	Host      string `json:"host,omitempty"`
	RivalHost string `json:"rival_host,omitempty"`
	// ListedBy names a participant whose DSN still leads to this server during a pause.
	ListedBy string `json:"listed_by,omitempty"`
}

// Fingerprint turns facts about a server into a value for Server.Instance or Server.Location. It
// keeps addresses and paths out of the log.
func Fingerprint(facts ...any) string {
	sum := sha256.Sum256(fmt.Appendln(nil, facts...))
	return hex.EncodeToString(sum[:16])
}

func parseLineage(record string) (known lineage, err error) {
	if record == "" {
		return known, nil
	}
	if err := json.Unmarshal([]byte(record), &known); err != nil {
		return known, fmt.Errorf("read the record of the current primary: %w", err)
	}
	return known, nil
}

func generationOf(record string) Generation {
	return Generation(cmp.Or(txn.InstanceOf(record), record))
}

// movedTo returns the record with another current server.
func (l lineage) movedTo(seen Server) lineage {
	if l.Instance != seen.Instance || l.ID != seen.ID || l.Host == "" { // Two names of a database may reach different addresses of it.
		l.Host = seen.name()
	}
	l.Instance, l.Location, l.ID, l.Timeline = seen.Instance, seen.Location, seen.ID, seen.Timeline
	return l
}

// place identifies the recorded server across restarts. It is empty without a record.
func (l lineage) place() string { return l.ID + l.Location }

// resumed returns the record without a pause.
func (l lineage) resumed() lineage {
	l.PausedBy, l.RivalHost, l.ListedBy = "", "", ""
	return l
}

// hostName makes what a server calls itself safe to print in a command.
func hostName(host string) string {
	host = strings.Map(func(r rune) rune {
		if r >= 'a' && r <= 'z' || r >= 'A' && r <= 'Z' || r >= '0' && r <= '9' || strings.ContainsRune(".:/-", r) {
			return r
		}
		return '_'
	}, host)
	return host[max(0, len(host)-maxHost):]
}

// nameOf returns a name that differs from the recorded server's, unless seen is that server. Behind proxies or in
// containers, two servers can have the same host.
func (l lineage) nameOf(seen Server) string {
	switch name := seen.name(); {
	case seen.Instance == l.Instance && seen.ID == l.ID:
		return cmp.Or(l.Host, name)
	case name == l.Host:
		return seen.uniqueName()
	default:
		return name
	}
}

// mayHaveRestarted reports whether seen looks like a later instance of the recorded server.
func (l lineage) mayHaveRestarted(seen Server) bool {
	return seen.OtherIdentity == "" && seen.ID == l.ID && (l.Location == "" || seen.Location == l.Location)
}

// checkHistory reports whether a server has the record's mark. It returns an error that wraps
// ErrFormerPrimary if the server's history has diverged from that of the recorded one.
func (l lineage) checkHistory(ctx context.Context, seen Server, participant string) (marked bool, err error) {
	if l.Mark != "" {
		if marked, err = seen.Marks.HasMark(ctx, l.Mark); err != nil {
			return false, fmt.Errorf("identify the server: %w", err)
		}
	}
	switch {
	case marked, l.Mark == "" && seen.ID == l.ID:
	case seen.ID == l.ID:
		err = l.notPrimary(participant, seen, "it reports "+seen.ID+" like the current primary, but lacks data that decree wrote there")
	case slices.Contains(l.Former, seen.ID), seen.Timeline < l.Timeline:
		err = l.notPrimary(participant, seen, "it reports "+seen.ID+", and the primary has "+l.ID)
	}
	return marked, err
}

func acceptCommand(participant, host string) string {
	if host != "" {
		participant += " --server " + host
	}
	return "decree participant accept-server " + participant + " --reason TEXT"
}

func (l lineage) notPrimary(participant string, seen Server, why string) error {
	return fmt.Errorf("%w: %s; point the DSN at the current primary, or give up the commits that this server lacks: %s",
		ErrFormerPrimary, why, acceptCommand(participant, l.nameOf(seen)))
}

// twoPrimaries explains a pause.
func (l lineage) twoPrimaries(participant string) error {
	servers := ""
	if l.RivalHost != "" {
		servers = fmt.Sprintf(" (it was using %s, and found %s)", cmp.Or(l.Host, l.ID), l.RivalHost)
	}
	return fmt.Errorf("%w%s; make the DSN of %s lead only to the server in use, or move to the other one and give up any commits that it lacks: %s",
		ErrTwoPrimaries, servers, participant, acceptCommand(participant, l.RivalHost))
}

// withIDs returns a copy of a list with the IDs that it lacks. Beyond the limit, the oldest are dropped.
func withIDs(list []string, limit int, ids ...string) []string {
	list = slices.Clone(list)
	for _, id := range ids {
		if !slices.Contains(list, id) {
			list = append(list, id)
		}
	}
	return list[max(0, len(list)-limit):]
}

// unshared adapts a Lineage that knows of no other participants.
type unshared struct{ participants.Lineage }

func (unshared) Others() []participants.OtherLineage { return nil }

func (unshared) PrimaryState(context.Context, string) participants.PrimaryState {
	return participants.PrimaryUnreachable
}

// localLineage is the Lineage of a participant that is opened outside a cluster.
type localLineage struct {
	mu     sync.Mutex
	record string // guarded by mu
}

func (l *localLineage) Load() (string, bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.record, false
}

func (l *localLineage) Save(_ context.Context, _, record string, _ bool) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.record = record
	return nil
}
