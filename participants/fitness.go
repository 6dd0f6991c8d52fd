package participants

import (
	"context"
	"slices"
	"strings"
)

// Finding is a fact about a resource that can cause a wrong result, such as a setting with which a crash loses
// commits. decree refuses the resource until the user removes the cause, or lists the finding in the
// registration's "accept".
type Finding struct {
	// Name is one of [Traits.Findings]. If the finding is about one object, such as a table, a colon and the
	// object's name follow. Names are stable, because registrations contain them.
	Name string
	// Detail gives the risk and its fix in one line.
	Detail string
	// Latent means that a commit is at risk only after a further step by the user, such as pointing the DSN at a
	// standby. If such a finding appears after registration, status fails but transactions continue.
	Latent bool
}

// Accepted is the setting "accept" of a registration. It lists the findings whose risk the user has chosen to take.
type Accepted []string

// Has reports whether the finding with this name is accepted. A name without an object, such as "unlogged-table",
// accepts the finding for every object.
func (a Accepted) Has(name string) bool {
	kind, _, _ := strings.Cut(name, ":")
	return slices.Contains(a, name) || slices.Contains(a, kind)
}

// FitnessChecker is implemented by participants whose resource can respond and still be unusable or unsafe.
type FitnessChecker interface {
	// CheckFitness returns every finding, whether or not it is accepted. An error means that the resource cannot be
	// used or examined, and says what to fix. CheckFitness changes nothing in the resource, and must be cheap enough
	// to run every few seconds.
	CheckFitness(ctx context.Context) ([]Finding, error)
}
