package marker

import (
	"testing"

	"github.com/decree-tx/decree/fsm/txn"
)

// ResultRange covers a branch's result keys and no other keys, and they expire with the branch.
func TestResultKeys(t *testing.T) {
	id, err := txn.ParseTxID("0190a2b4-5c6d-7e8f-9a0b-1c2d3e4f5a6b")
	if err != nil {
		t.Fatal(err)
	}
	one, ten := Branch{"c1", id, 1}, Branch{"c1", id, 10}
	after, before := one.ResultRange()
	keys := []string{one.MySQLResultKey(1), one.MySQLResultKey(9)}
	for _, result := range []string{"", "a", "b", "c", "d", "e"} { // locks of both signs
		keys = append(keys, one.PostgresResultKey(result))
	}
	for _, key := range keys {
		if key <= after || key >= before || key >= Horizon("c1", id.Time()+1e6) {
			t.Errorf("%s is outside of %s to %s", key, after, before)
		}
		if _, ok := ParseGID(key); ok {
			t.Errorf("%s is taken for a branch", key)
		}
	}
	for _, other := range []string{one.GID(), ten.GID(), ten.MySQLResultKey(1), ten.PostgresResultKey("a")} {
		if other > after && other < before {
			t.Errorf("%s is taken for a result of branch 1", other)
		}
	}
}
