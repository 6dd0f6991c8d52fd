package cluster

import (
	"testing"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
)

func TestARestoreCoversAllTxidsThatTheOldClusterCanHaveUsed(t *testing.T) {
	const year = 365 * 24 * time.Hour
	now := time.Unix(1_800_000_000, 0)
	for _, tt := range []struct {
		name                string
		state, saved, until time.Duration // from now
		refused             bool
	}{
		{name: "correct clocks", state: -2 * time.Hour, saved: -2 * time.Hour},
		{name: "cluster time was years ahead", state: 3*year - time.Hour, saved: -time.Hour, until: 3*year + time.Minute},
		{name: "cluster time was ahead by less than the backup's age", state: -time.Hour, saved: -2 * time.Hour, until: time.Hour + time.Minute},
		{name: "the clock of the machine that saved it was reset", state: -time.Hour, saved: -50 * year},
		{name: "this machine's clock is behind", state: year, saved: year, refused: true},
	} {
		state := now.Add(tt.state)
		flags := recoveryFlags{skew: txn.MaxSkew, age: ageIfAhead(state, now.Add(tt.saved), now)}
		got, err := flags.restored(txn.Cluster{Now: txn.Time(state.UnixNano())}, 0, now)
		if want := now.Add(tt.until + txn.MaxSkew); (err != nil) != tt.refused || err == nil && !got.Until.Std().Equal(want) {
			t.Errorf("%s: txids are lost until %s (error %v), want %s", tt.name, got.Until.Std(), err, want)
		}
	}
}
