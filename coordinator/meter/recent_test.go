package meter

import (
	"strings"
	"testing"
	"time"
)

func TestRecentResultsReportNearlyAllFailing(t *testing.T) {
	healthy := strings.Repeat(".", 30)
	for _, c := range []struct {
		name, results string // oldest first: "." is a success, "n" a no vote, "c" a conflict and "t" a timeout
		apart, idle   time.Duration
		failed, of    int
		refused       bool
	}{
		{name: "no transactions"},
		{name: "one declined payment", results: "n"},
		{name: "a healthy mix", results: "n.nn.t.n..nnn.n.nn.nnnnnn"},
		{name: "the first few are declined", results: "nnnnnnnnn"},
		{name: "every one is refused", results: "nnnnnnnnnn", failed: 10, of: 10, refused: true},
		{name: "the first few time out", results: "ttttt", failed: 5, of: 5},
		{name: "timeouts begin", results: healthy + "ttttt", failed: 5, of: 5},
		{name: "refusals begin", results: healthy + "nnnnnnnnnn", failed: 10, of: 10, refused: true},
		{name: "one conflict among refusals", results: "nnnnnnnnnnc", failed: 11, of: 11, refused: true},
		{name: "every one conflicts", results: "cccccccccc", failed: 10, of: 10},
		{name: "timeouts follow refusals", results: "nnnnnnnnnnttttt", failed: 15, of: 15},
		{name: "a few get through", results: "tttttttt.tttttttt.tt", failed: 18, of: 20},
		{name: "recovered", results: strings.Repeat("t", 30) + ".."},
		{name: "traffic has stopped", results: "ttttt", idle: 2 * time.Minute},
		{name: "traffic is sparse", results: "ttttt", apart: 5 * time.Minute, idle: 6 * time.Minute, failed: 5, of: 5},
	} {
		var r Recent
		now := time.Unix(1e9, 0)
		for _, letter := range c.results {
			now = now.Add(c.apart)
			if result := Outcome(strings.IndexRune(".nct", letter)); result == Success {
				r.Add(result)
			} else {
				r.AddFailure(result, "", now)
			}
		}
		if failed, of := r.Failing(now.Add(c.idle)); failed != c.failed || of != c.of {
			t.Errorf("%s: %d of %d, want %d of %d", c.name, failed, of, c.failed, c.of)
		}
		if got := r.MostlyRefused(c.of); got != c.refused {
			t.Errorf("%s: MostlyRefused = %t", c.name, got)
		}
	}
}
