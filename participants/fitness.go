package participants

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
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
	// Latent means that decree cannot determine whether the next commit is at risk, because that depends on a further
	// step by the user, such as promoting a standby, or on something that it cannot see. If such a finding appears
	// after registration, status fails but transactions continue. Any other finding stops new prepares.
	Latent bool
}

// Refusal returns the risk, its fix, and the setting that accepts it instead.
func (f Finding) Refusal() string {
	if other, ok := strings.CutPrefix(f.Name, OtherCluster+":"); ok && LifetimeOf(other) == Trial {
		return f.Detail // It names the flags that accept the risk. An entry in "accept" would cover only one run.
	}
	return fmt.Sprintf(`%s. To take this risk instead, add %q to the participant's "accept" (the flag --accept)`, f.Detail, f.Name)
}

// Accepted is the setting "accept" of a registration. It lists the findings whose risk the user has chosen to take.
type Accepted []string

// Has reports whether the finding with this name is accepted. A name without an object, such as "unlogged-table",
// accepts the finding for every object.
func (a Accepted) Has(name string) bool {
	kind, _, _ := strings.Cut(name, ":")
	return slices.Contains(a, name) || slices.Contains(a, kind)
}

// Refuse returns an error with a line for each finding that is not accepted, or nil if there is none. A driver's
// Probe calls it with the findings that CheckFitness would return.
func (a Accepted) Refuse(found []Finding) error {
	var refusals []error
	for _, f := range found {
		if !a.Has(f.Name) {
			refusals = append(refusals, errors.New(f.Refusal()))
		}
	}
	return errors.Join(refusals...)
}

// Accepted returns the findings that r accepts.
func (d Drivers) Accepted(r Registration) Accepted {
	var config struct{ Accept Accepted }
	if len(d.Traits(r.Driver).Findings) > 0 {
		_ = json.Unmarshal(r.Config, &config) // The driver's Check reports a configuration that cannot be read.
	}
	return config.Accept
}

// checkAccepted rejects the names that the driver never reports, so that a misspelled one is noticed.
func (d Drivers) checkAccepted(r Registration) error {
	known := d.Traits(r.Driver).Findings
	for _, name := range d.Accepted(r) {
		if kind, _, _ := strings.Cut(name, ":"); !slices.Contains(known, kind) || name == kind+":" {
			return fmt.Errorf(`"accept": the %s driver has no finding %.64q; its findings are %s`, r.Driver, name, strings.Join(known, ", "))
		}
	}
	return nil
}

// FitnessChecker is implemented by participants whose resource can respond and still be unusable or unsafe.
type FitnessChecker interface {
	// CheckFitness returns every finding, whether or not it is accepted. An error means that the resource cannot be
	// used or examined, and says what to fix. CheckFitness changes nothing in the resource, and must be cheap enough
	// to run every few seconds.
	CheckFitness(ctx context.Context) ([]Finding, error)
}
