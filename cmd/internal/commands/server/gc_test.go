package server

import (
	"testing"

	"runtime/metrics"
)

// A node tunes the garbage collector and later restores it, unless the environment configures it
// (R14).
func TestGCIsTunedUnlessTheEnvironmentSetsIt(t *testing.T) {
	pace := func() uint64 {
		s := []metrics.Sample{{Name: "/gc/gogc:percent"}}
		metrics.Read(s)
		return s[0].Value.Uint64()
	}
	before := pace()
	for name, c := range map[string]struct {
		set  string
		want uint64
	}{
		"nothing set": {"", gcPercent}, "a pace": {"GOGC", before}, "a limit": {"GOMEMLIMIT", before},
	} {
		release := tuneCollector(func(n string) (string, bool) { return "", n == c.set })
		if got := pace(); got != c.want {
			t.Errorf("%s: %d percent, want %d", name, got, c.want)
		}
		release()
		if got := pace(); got != before {
			t.Errorf("%s: %d percent afterwards, before %d", name, got, before)
		}
	}
}
