package cluster

import (
	"encoding/json"
	"testing"
)

// Release 0.6.0 assigns to the map "upgraded", and panics if the roster lacks it.
func TestRosterCanBeReadAfterARollback(t *testing.T) {
	for _, s := range []rosterState{newRosterState(identity{ID: "n1"}), parseRoster(identity{}, []byte(`{"upgraded": {"n2": true}}`))} {
		var released struct{ Upgraded map[string]bool }
		raw, err := json.Marshal(s)
		if must(t, err, json.Unmarshal(raw, &released)); released.Upgraded == nil {
			t.Errorf("the roster is %s", raw)
		}
	}
}
