package participants

import (
	"time"

	"github.com/decree-tx/decree/fsm/txn"
)

// Earlier releases had an interface for each fact about a driver. They still work, but new drivers should
// declare [Traits].
type (
	// Deprecated: Use [Traits.Mode].
	ModeDriver interface {
		Driver
		Mode(config []byte) txn.Mode
	}
	// Deprecated: Use [Traits.KeepsJournal].
	JournalDriver interface {
		Driver
		KeepsJournal(config []byte) bool
	}
	// Deprecated: Use [Traits.Timeout].
	TimeoutDriver interface {
		Driver
		Timeout(config []byte) time.Duration
	}
	// Deprecated: Use [Traits.Promise].
	PromiseDriver interface {
		Driver
		Promise(config []byte) string
	}
	// Deprecated: Use [Traits.NamesResults].
	ResultsDriver interface {
		Driver
		NamesResults(config []byte) bool
	}
	// Deprecated: Use [Traits.NamesTypes].
	TypesDriver interface {
		Driver
		NamesTypes(config []byte) bool
	}
	// Deprecated: Use [Traits.ResultPolicy].
	ResultPolicyDriver interface {
		Driver
		ResultPolicy() ResultPolicy
	}
	// Deprecated: Use [Traits.Verbatim].
	VerbatimDriver interface{ Verbatim() }
	// Deprecated: Use [Traits.Keys] and [Traits.MaxRun].
	OrderedDriver interface {
		Driver
		Keys(payload []byte) []string
		MaxRun() int
	}
)

// adapt sets the facts that a driver states through the older interfaces. They take precedence, so that a type
// that embeds a built-in driver can still override one of its methods.
func (t *Traits) adapt(driver Driver) {
	if d, ok := driver.(ModeDriver); ok {
		t.Mode = d.Mode
	}
	if d, ok := driver.(JournalDriver); ok {
		t.KeepsJournal = d.KeepsJournal
	}
	if d, ok := driver.(TimeoutDriver); ok {
		t.Timeout = d.Timeout
	}
	if d, ok := driver.(PromiseDriver); ok {
		t.Promise = d.Promise
	}
	if d, ok := driver.(ResultsDriver); ok {
		t.NamesResults = d.NamesResults
	}
	if d, ok := driver.(TypesDriver); ok {
		t.NamesTypes = d.NamesTypes
	}
	if d, ok := driver.(ResultPolicyDriver); ok {
		t.ResultPolicy = d.ResultPolicy()
	}
	if _, ok := driver.(VerbatimDriver); ok {
		t.Verbatim = true
	}
	if d, ok := driver.(OrderedDriver); ok {
		t.Keys, t.MaxRun = d.Keys, d.MaxRun()
	}
}
