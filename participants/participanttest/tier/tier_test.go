package tier

import (
	"flag"
	"strings"
	"testing"
)

// skipRecorder notes a skip instead of ending the test.
type skipRecorder struct {
	testing.TB
	skipped bool
}

func (r *skipRecorder) Skipf(string, ...any) { r.skipped = true }

func TestATestRunsFromItsTierOn(t *testing.T) {
	run := flag.Lookup("test.run").Value
	defer run.Set(run.String())
	for _, c := range []struct {
		selected, pattern string
		last              Tier // the last tier whose tests run
	}{
		{"quick", "", Quick}, {"ci", "", CI}, {"verify", "", Verify}, {"soak", "", Soak},
		{"", "", CI}, {"", "Upgrade", Separate}, {"quick", "Upgrade", Quick},
	} {
		t.Setenv(variable, c.selected)
		if err := run.Set(c.pattern); err != nil {
			t.Fatal(err)
		}
		for first := Quick; first <= Separate; first++ {
			r := &skipRecorder{TB: t}
			From(r, first)
			if want := first > c.last; r.skipped != want {
				t.Errorf("with the tier %q and -run %q, a test of %s is skipped: %t, want %t", c.selected, c.pattern, first, r.skipped, want)
			}
		}
	}
}

func TestTheLastSizeAppliesToLaterTiers(t *testing.T) {
	for selected, want := range map[string]int{"quick": 1, "ci": 2, "": 2, "verify": 3, "soak": 3} {
		t.Setenv(variable, selected)
		if got := Size(1, 2, 3); got != want {
			t.Errorf("the size for %q is %d, want %d", selected, got, want)
		}
	}
}

func TestAnUnknownTierIsRejected(t *testing.T) {
	t.Setenv(variable, "full")
	defer func() {
		if message, _ := recover().(string); !strings.Contains(message, `"full"`) {
			t.Errorf("the panic was %q, want it to name the value", message)
		}
	}()
	Current()
}
