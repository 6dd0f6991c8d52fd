package access

import (
	"errors"
	"fmt"
	"regexp"
	"strings"

	"github.com/decree-tx/decree/transport/certs"
)

// Permission is what a client may do at one participant.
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
	// wildcard stands for every participant, or every client, that is not named.
	wildcard        = "*"
	catalogueSuffix = ":catalogue"
)

// otherClients is the identity of the line that applies to clients without a grant of their own.
var otherClients = certs.Identity{Role: certs.Client, Name: wildcard}

// ParticipantName matches the names under which a participant can be registered.
var ParticipantName = regexp.MustCompile(`^[A-Za-z][A-Za-z0-9._-]{0,62}$`)

// Grant lists the participants that a client may use.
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

// Grant returns the grant that limits an identity. It returns false if the identity may use
// every participant.
func (f *File) Grant(who certs.Identity) (Grant, bool) {
	if f == nil || who.Role != certs.Client {
		return Grant{}, false
	}
	grants := f.table.Load().grants
	if g, ok := grants[who]; ok {
		return g, true
	}
	g, ok := grants[otherClients]
	return g, ok
}

// addGrant reads a participants setting. An empty value allows no participant.
func (t *table) addGrant(who certs.Identity, setting string) error {
	value, ok := strings.CutPrefix(setting, "participants=")
	if !ok {
		return errors.New("expected a list, as in participants=orders,stock")
	}
	if who.Role != certs.Client {
		return fmt.Errorf("only a client can be limited to participants, not the role %s", who.Role)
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
		g.permissions[name] = Full
		if catalogueOnly {
			g.permissions[name] = Catalogue
		}
	}
	if g.permissions[wildcard] == Full && len(g.permissions) > 1 {
		return errors.New("* cannot be combined with other entries, because a misspelled name would give full access; list the participants, or use *:catalogue")
	}
	return nil
}

var (
	errGrantOnTokenLine = errors.New("put participants= on a line without a token, or removing this token would lift the limit for the identity's other tokens")
	errOtherClients     = errors.New("client/* takes participants= and no other setting")
)
