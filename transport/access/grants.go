package access

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/decree-tx/decree/participants/input"
	"github.com/decree-tx/decree/transport/certs"
)

// Permission is what an identity may do at one participant.
type Permission int

const (
	// None allows nothing.
	None Permission = iota
	// Catalogue allows the named statements of a SQL database. It does not allow raw SQL, a branch
	// on the client's own connection, or any other kind of participant.
	Catalogue
	// Full allows everything that the participant's registration does.
	Full
)

const (
	// wildcard stands for every participant, or every identity of a role, that is not named.
	wildcard        = "*"
	catalogueSuffix = ":catalogue"
)

func canBeLimited(r certs.Role) bool {
	return r == certs.Client || r == certs.Reader || r == certs.Operator
}

// isRestriction reports whether a setting is one that ROLE/* can have, and a token's line cannot.
func isRestriction(setting string) bool {
	name, _, _ := strings.Cut(setting, "=")
	return name == "participants" || name == "max-timeout"
}

// ParticipantName matches the names under which a participant can be registered.
var ParticipantName = regexp.MustCompile(`^[A-Za-z][A-Za-z0-9._-]{0,62}$`)

// Grant lists the participants that an identity may use.
type Grant struct {
	permissions map[string]Permission // by participant name, or wildcard
}

// At returns what the grant allows at a participant.
func (g Grant) At(participant string) Permission {
	if p, named := g.permissions[participant]; named {
		return p
	}
	return g.permissions[wildcard]
}

// All reports whether the grant allows everything at every participant.
func (g Grant) All() bool { return g.permissions[wildcard] == Full }

// Entries returns the grant's entries as they are written in the file, sorted.
func (g Grant) Entries() (entries []string) {
	for name, p := range g.permissions {
		if p == Catalogue {
			name += catalogueSuffix
		}
		entries = append(entries, name)
	}
	slices.Sort(entries)
	return entries
}

// Grant returns the grant that limits an identity. It returns false if the identity has none, and
// so may use every participant.
func (f *File) Grant(who certs.Identity) (Grant, bool) {
	if f == nil {
		return Grant{}, false
	}
	return ownOrDefault(f.table.Load().grants, who)
}

// MaxTimeout returns the cap on an identity's timeouts, or false if it has none.
func (f *File) MaxTimeout(who certs.Identity) (time.Duration, bool) {
	if f == nil {
		return 0, false
	}
	return ownOrDefault(f.table.Load().maxTimeouts, who)
}

// ownOrDefault returns an identity's setting, or else that of ROLE/*.
func ownOrDefault[T any](settings map[certs.Identity]T, who certs.Identity) (T, bool) {
	if own, ok := settings[who]; ok {
		return own, true
	}
	byDefault, ok := settings[certs.Identity{Role: who.Role, Name: wildcard}]
	return byDefault, ok
}

// RestrictionLine returns the line that gives an identity settings such as "participants=orders" and
// "max-timeout=30s". It returns an error if a node would reject them.
func RestrictionLine(who certs.Identity, settings ...string) (string, error) {
	fields := append([]string{who.String()}, settings...)
	t, _ := parse(nil) // An empty file is valid.
	return strings.Join(fields, " "), t.add(fields)
}

func (t *table) addMaxTimeout(who certs.Identity, value string) error {
	if who.Role != certs.Client && who.Role != certs.Operator {
		return fmt.Errorf("the role %s runs no transactions; set it for a client or an operator", who.Role)
	}
	if _, twice := t.maxTimeouts[who]; twice {
		return fmt.Errorf("already set for %s on another line", who)
	}
	most, err := input.ParseDuration(value)
	if err != nil || most <= 0 {
		return errors.New("must be a positive duration without spaces, such as 30s or 5m")
	}
	t.maxTimeouts[who] = most
	return nil
}

// addGrant reads a participants setting. An empty value allows no participant.
func (t *table) addGrant(who certs.Identity, setting string) error {
	value, ok := strings.CutPrefix(setting, "participants=")
	if !ok {
		return errors.New("expected a list, as in participants=orders,stock")
	}
	if !canBeLimited(who.Role) {
		return fmt.Errorf("only a client, reader or operator can be limited to participants, not the role %s", who.Role)
	}
	if _, twice := t.grants[who]; twice {
		return fmt.Errorf("already set for %s on another line; list all of its participants on one line", who)
	}
	g := Grant{permissions: map[string]Permission{}}
	t.grants[who] = g
	if value == "" {
		return nil
	}
	for i, entry := range strings.Split(value, ",") {
		name, catalogueOnly := strings.CutSuffix(entry, catalogueSuffix)
		if name != wildcard && !ParticipantName.MatchString(name) {
			return fmt.Errorf("entry %d is invalid; write NAME, NAME:catalogue or *, separated by commas without spaces", i+1)
		}
		if _, twice := g.permissions[name]; twice {
			return fmt.Errorf("entry %d repeats an earlier participant", i+1)
		}
		if catalogueOnly && who.Role == certs.Reader {
			return fmt.Errorf("entry %d has :catalogue, but a reader runs no statements; remove the suffix or the entry", i+1)
		}
		g.permissions[name] = Full
		if catalogueOnly {
			g.permissions[name] = Catalogue
		}
	}
	if g.All() && len(g.permissions) > 1 {
		return errors.New("* cannot be combined with other entries, because a misspelled name would give full access; list the participants, or use *:catalogue")
	}
	return nil
}

// checkOtherClients returns an error if the file limits participants, but would let a client that it
// does not name use them all.
func (t *table) checkOtherClients() error {
	if _, stated := t.grants[certs.Identity{Role: certs.Client, Name: wildcard}]; stated {
		return nil
	}
	for _, g := range t.grants {
		if !g.All() {
			return errOtherClients
		}
	}
	return nil
}

var errOtherClients = errors.New(`the file limits participants, but a client that it does not name could use them all: ` +
	`add the line "client/* participants=" to give such clients none, or "client/* participants=*" to accept that`)

var errGrantOnTokenLine = errors.New("put participants= and max-timeout= on a line without a token, or removing this token would lift the limit for the identity's other tokens")
