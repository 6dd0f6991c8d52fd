package participants

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/fsm/txn"
)

// Registration is what an operator registered under a name. It is replicated, so
// every node opens the same resource.
type Registration struct {
	Name   string
	Driver string
	// Config is the driver's own JSON object, checked by Driver.Check when it is
	// registered. Secrets stand in it only as references.
	Config []byte
	// Identity names the resource that the configuration led to when it was
	// registered, as Prober.Probe found it; empty where the driver has no Prober.
	Identity string
	// Mode is what phase two needs of the participant's branches, as its driver said when it
	// was registered (see ModeDriver).
	Mode txn.Mode
	// Revision changes with every registration of the name, so that a node knows when to
	// open it again. It is 0 before this configuration is registered: only then may a
	// driver create the resource.
	Revision uint64
	// Warnings are the driver's, about the resource, at the registration (see
	// WarningProber). They are not stored.
	Warnings []string
}

// Driver opens one kind of participant.
type Driver interface {
	// Check reports what is wrong with a configuration, all of it at once, without
	// reaching the resource.
	Check(config []byte) error
	// Open makes a participant. It does not wait for the resource: one that is
	// down must not keep a leader from leading. It may block for the time of a
	// local file open.
	Open(ctx context.Context, r Registration, log hclog.Logger) (Participant, error)
}

// Prober is implemented by drivers that check their resource when it is registered.
type Prober interface {
	// Probe connects to the resource, creates what the driver needs in it, and reports
	// everything that keeps it from taking part, each with the setting to change; such an
	// error wraps ErrUnfit. The identity names the resource
	// itself, whatever address leads to it: a driver that is opened with it later
	// refuses to work on any other. Probe is idempotent, and blocks until ctx ends
	// where the resource does not answer.
	Probe(ctx context.Context, r Registration, log hclog.Logger) (identity string, err error)
}

// ModeDriver is implemented by drivers whose participants need more than a branch's name in
// phase two, or are asked nothing before it.
type ModeDriver interface {
	Driver
	// Mode says what a configuration that Check has passed makes of its branches.
	Mode(config []byte) txn.Mode
}

// ResultsDriver is implemented by drivers whose configurations can name what branches return.
type ResultsDriver interface {
	Driver
	// NamesResults reports whether a configuration that Check has passed does so. Releases that
	// know no results can't read it.
	NamesResults(config []byte) bool
}

// ResultPolicy says what happens to a branch whose result the cluster cannot store, because the
// result is too large or because some nodes have not been upgraded yet.
type ResultPolicy uint8

const (
	// ResultRequired aborts the transaction. It suits results that the client asked for.
	ResultRequired ResultPolicy = iota
	// ResultOptionalUntilUpgraded omits results until all nodes are upgraded, as an older
	// leader would. A result that is too large aborts the transaction.
	ResultOptionalUntilUpgraded
	// ResultOptional omits the result in both cases. The driver may return results of more
	// than txn.MaxResult bytes.
	ResultOptional
)

// ResultPolicyDriver is implemented by drivers whose policy is not [ResultRequired].
type ResultPolicyDriver interface {
	Driver
	ResultPolicy() ResultPolicy
}

// PayloadChecker is implemented by drivers that can tell from a payload alone that it will never
// do. Such a branch is refused when it is submitted. A driver whose participants are asked
// nothing before the commit needs it: later there is nobody to refuse.
type PayloadChecker interface {
	Driver
	// CheckPayload says what is wrong with a payload, for a configuration that Check has
	// passed. It reaches no resource.
	CheckPayload(config, payload []byte) error
}

// PromiseDriver is implemented by drivers that rely on what they cannot find out.
type PromiseDriver interface {
	Driver
	// Promise says, for a configuration that Check has passed, what whoever registered the
	// participant has promised of it, and what goes wrong without.
	Promise(config []byte) string
}

// WarningProber is implemented by a Prober that also has warnings, about what does not keep the
// resource from taking part.
type WarningProber interface {
	Prober
	// ProbeWarnings is called in place of Probe, and does the same. Each warning is one line
	// for the operator that says what to do.
	ProbeWarnings(ctx context.Context, r Registration, log hclog.Logger) (identity string, warnings []string, err error)
}

// ErrUnfit is wrapped where a resource is not as its driver needs it, or cannot be
// reached to find out.
var ErrUnfit = errors.New("the resource cannot take part")

// Drivers is the set of drivers that a binary was built with, by name.
type Drivers map[string]Driver

// ErrUnknownDriver is wrapped where a registration names a driver that this
// binary does not have.
var ErrUnknownDriver = errors.New("unknown driver")

// Check validates a registration's driver and configuration.
func (d Drivers) Check(r Registration) error {
	driver, err := d.lookup(r.Driver)
	if err != nil {
		return err
	}
	return driver.Check(r.Config)
}

// Probe checks the resource of a registration, where its driver is a Prober, and returns the
// registration with the resource's identity, the mode of its branches and the driver's warnings.
func (d Drivers) Probe(ctx context.Context, r Registration, log hclog.Logger) (Registration, error) {
	driver, err := d.lookup(r.Driver)
	if err != nil {
		return r, err
	}
	if d, ok := driver.(ModeDriver); ok {
		r.Mode = d.Mode(r.Config)
	}
	log = log.With("participant", r.Name)
	switch prober := driver.(type) {
	case WarningProber:
		r.Identity, r.Warnings, err = prober.ProbeWarnings(ctx, r, log)
	case Prober:
		r.Identity, err = prober.Probe(ctx, r, log)
	}
	return r, err
}

// NamesResults reports whether a registration names what its branches return.
func (d Drivers) NamesResults(r Registration) bool {
	driver, ok := d[r.Driver].(ResultsDriver)
	return ok && driver.NamesResults(r.Config)
}

// ResultPolicy returns the policy of a registration's driver.
func (d Drivers) ResultPolicy(r Registration) ResultPolicy {
	if driver, ok := d[r.Driver].(ResultPolicyDriver); ok {
		return driver.ResultPolicy()
	}
	return ResultRequired
}

// Promise is what a registration promises of its participant, where its driver relies on that.
func (d Drivers) Promise(r Registration) string {
	if driver, ok := d[r.Driver].(PromiseDriver); ok {
		return driver.Promise(r.Config)
	}
	return ""
}

// CheckPayload says what is wrong with a payload for a participant, where its driver can tell.
func (d Drivers) CheckPayload(r Registration, payload []byte) error {
	if checker, ok := d[r.Driver].(PayloadChecker); ok {
		return checker.CheckPayload(r.Config, payload)
	}
	return nil
}

// Open makes the participant that r describes.
func (d Drivers) Open(ctx context.Context, r Registration, log hclog.Logger) (Participant, error) {
	driver, err := d.lookup(r.Driver)
	if err != nil {
		return nil, err
	}
	p, err := driver.Open(ctx, r, log.With("participant", r.Name))
	if err != nil {
		return nil, fmt.Errorf("open participant %q: %w", r.Name, err)
	}
	return p, nil
}

func (d Drivers) lookup(name string) (Driver, error) {
	if driver, ok := d[name]; ok {
		return driver, nil
	}
	have := slices.Sorted(maps.Keys(d))
	return nil, fmt.Errorf("%w %q, have %s", ErrUnknownDriver, name, strings.Join(have, ", "))
}
