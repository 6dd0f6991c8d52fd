package certs

import (
	"crypto/x509"
	"errors"
	"fmt"
	"net/url"
	"regexp"
	"slices"
	"strings"
)

// Role determines a caller's permissions, which are listed in transport/internal/auth/roles.go.
type Role string

// The roles.
const (
	Client      Role = "client"      // runs transactions, and sees its own
	Participant Role = "participant" // holds branches, and asks about its own
	Operator    Role = "operator"    // administers, and sees and ends everything
	Reader      Role = "reader"      // sees everything and changes nothing
	Node        Role = "node"        // a member of the cluster
)

// Roles lists every role.
var Roles = []Role{Client, Participant, Operator, Reader, Node}

// Identity is the role and name from a caller's certificate or token. The zero value means that the
// caller is unknown.
type Identity struct {
	Role Role
	Name string // letters, digits, '.', '_' and '-', at most 64, a letter or digit first
}

var validName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$`)

// String returns role/name, or "" for the zero Identity.
func (i Identity) String() string {
	if i == (Identity{}) {
		return ""
	}
	return string(i.Role) + "/" + i.Name
}

// Parse parses and validates an identity of the form role/name.
func Parse(s string) (Identity, error) {
	role, name, _ := strings.Cut(s, "/")
	i := Identity{Role: Role(role), Name: name}
	return i, i.Validate()
}

// Validate reports everything that is wrong with the identity.
func (i Identity) Validate() error {
	var problems []error
	if !slices.Contains(Roles, i.Role) {
		problems = append(problems, fmt.Errorf("invalid role %.40q: must be one of %s", string(i.Role), roleNames()))
	}
	if !validName.MatchString(i.Name) {
		problems = append(problems, fmt.Errorf("invalid name %.80q: use up to 64 letters, digits, '.', '_' and '-', starting with a letter or digit", i.Name))
	}
	return errors.Join(problems...)
}

func roleNames() string {
	names := make([]string, len(Roles))
	for i, r := range Roles {
		names[i] = string(r)
	}
	return strings.Join(names, ", ")
}

// scheme is the scheme of the identity URI in a certificate.
const scheme = "decree"

// URI returns the identity in the form that a certificate contains.
func (i Identity) URI() *url.URL {
	return &url.URL{Scheme: scheme, Path: "/" + i.String()}
}

// ErrNoIdentity is wrapped by the error for a certificate without a valid identity.
var ErrNoIdentity = errors.New("the certificate must have exactly one identity URI, such as decree:///client/web, in its subject alternative names")

// Of returns the identity in a certificate, which the caller has verified.
func Of(c *x509.Certificate) (Identity, error) {
	var ours []*url.URL
	for _, u := range c.URIs {
		if strings.EqualFold(u.Scheme, scheme) {
			ours = append(ours, u)
		}
	}
	if len(ours) != 1 {
		return Identity{}, ErrNoIdentity
	}
	i, err := Parse(strings.TrimPrefix(ours[0].Path, "/"))
	if err == nil && i.URI().String() != ours[0].String() {
		err = fmt.Errorf("%.100q", ours[0]) // The URI has extra parts or is not canonical.
	}
	if err != nil {
		return Identity{}, fmt.Errorf("%w: %w", ErrNoIdentity, err)
	}
	return i, nil
}
