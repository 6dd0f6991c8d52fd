package participants

import (
	"fmt"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/fsm/txn"
)

// older states every fact through the interfaces of earlier releases.
type older struct{ Driver }

func (older) Mode([]byte) txn.Mode         { return txn.Deferred }
func (older) KeepsJournal([]byte) bool     { return true }
func (older) Timeout([]byte) time.Duration { return time.Minute }
func (older) Promise(config []byte) string { return string(config) }
func (older) NamesResults([]byte) bool     { return true }
func (older) NamesTypes([]byte) bool       { return true }
func (older) ResultPolicy() ResultPolicy   { return ResultOptional }
func (older) Verbatim()                    {}
func (older) Keys(payload []byte) []string { return []string{string(payload)} }
func (older) MaxRun() int                  { return 7 }

// newer states the same facts through Traits alone.
type newer struct{ Driver }

func (newer) Traits() Traits {
	var o older
	return Traits{
		Mode: o.Mode, KeepsJournal: o.KeepsJournal, Timeout: o.Timeout, Promise: o.Promise, NamesResults: o.NamesResults,
		NamesTypes: o.NamesTypes, ResultPolicy: ResultOptional, Verbatim: true, Keys: o.Keys, MaxRun: 7,
	}
}

type overriding struct{ newer }

func (overriding) Timeout([]byte) time.Duration { return time.Hour }

func TestTraitsAndTheOlderInterfacesStateTheSameFacts(t *testing.T) {
	drivers := Drivers{"plain": struct{ Driver }{}, "older": older{}, "newer": newer{}, "overriding": overriding{}}
	for name, want := range map[string]string{
		"plain":      `false false 0s "" false false 0 10.5 [] 0`,
		"older":      `true true 1m0s "config" true true 2 10.50 [key] 7`,
		"newer":      `true true 1m0s "config" true true 2 10.50 [key] 7`,
		"overriding": `true true 1h0m0s "config" true true 2 10.50 [key] 7`,
	} {
		r, err := drivers.Probe(t.Context(), Registration{Driver: name, Config: []byte("config")}, hclog.NewNullLogger())
		payload, payloadErr := drivers.Payload(name, []byte("10.5"), []byte("10.50"))
		traits := drivers.Traits(name)
		got := fmt.Sprintf("%t %t %s %q %t %t %d %s %s %d", r.Mode == txn.Deferred, drivers.KeepsJournal(r), drivers.Timeout(r), drivers.Promise(r),
			drivers.NamesResults(r), drivers.NamesTypes(r), drivers.ResultPolicy(r), payload, ask(traits.Keys, []byte("key")), traits.MaxRun)
		if got != want || err != nil || payloadErr != nil {
			t.Errorf("%s: got %s (%v, %v), want %s", name, got, err, payloadErr, want)
		}
	}
}
