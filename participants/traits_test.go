package participants

import (
	"fmt"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/fsm/txn"
)

type declaring struct{ Driver }

func (declaring) Traits() Traits {
	return Traits{
		Mode:         func([]byte) txn.Mode { return txn.Deferred },
		KeepsJournal: func([]byte) bool { return true },
		Timeout:      func([]byte) time.Duration { return time.Minute },
		Promise:      func(config []byte) string { return string(config) },
		Verbatim:     true,
	}
}

func TestDriversReportDeclaredTraitsOrTheDefaults(t *testing.T) {
	drivers := Drivers{"plain": struct{ Driver }{}, "declaring": declaring{}}
	for name, want := range map[string]string{
		"plain":     `false false 0s "" 10.5`,
		"declaring": `true true 1m0s "config" 10.50`,
	} {
		r, err := drivers.Probe(t.Context(), Registration{Driver: name, Config: []byte("config")}, hclog.NewNullLogger())
		payload, payloadErr := drivers.Payload(name, []byte("10.5"), []byte("10.50"))
		got := fmt.Sprintf("%t %t %s %q %s", r.Mode == txn.Deferred, drivers.KeepsJournal(r), drivers.Timeout(r), drivers.Promise(r),
			payload)
		if got != want || err != nil || payloadErr != nil {
			t.Errorf("%s: got %s (%v, %v), want %s", name, got, err, payloadErr, want)
		}
	}
}
