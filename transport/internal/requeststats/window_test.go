//test:race

package requeststats

import (
	"fmt"
	"testing"
	"time"
)

// traffic is n requests, each after a pause. An empty reason is a success.
type traffic struct {
	n      int
	pause  time.Duration
	reason string
}

func TestWindowReportsWhenMostRecentRequestsFail(t *testing.T) {
	const ms = time.Millisecond
	busyHour := traffic{36_000, 100 * ms, ""}
	for _, c := range []struct {
		name    string
		traffic []traffic
		later   time.Duration
		want    string // the count of the most common reason, and the total
	}{
		{"no traffic", nil, 0, ""},
		{"a minority fails", []traffic{{6, ms, ""}, {5, ms, "A"}}, 0, ""},
		{"half fail", []traffic{{6, ms, ""}, {6, ms, "A"}}, 0, ""},
		{"reasons add up", []traffic{{6, ms, ""}, {3, ms, "A"}, {4, ms, "B"}}, 0, "4 B of 13"},
		{"earlier successes do not hide ten seconds of slow failures", []traffic{busyHour, {5, 2001 * ms, "A"}}, 0, "5 A of 5"},
		{"a typo after a busy hour", []traffic{busyHour, {1, time.Minute, "A"}}, 0, ""},
		{"one request a minute", []traffic{{20, time.Minute, ""}, {5, time.Minute, "A"}}, 2 * time.Minute, "5 A of 5"},
		{"rare requests mostly fail", []traffic{{3, time.Minute, "A"}, {4, time.Minute, ""}, {2, time.Minute, "A"}}, 0, "5 A of 9"},
		{"rare failures stop", []traffic{{5, time.Minute, "A"}}, 3*time.Minute + ms, ""},
		{"failures an hour apart do not add up", []traffic{{5, time.Hour, "A"}}, 0, "1 A of 1"},
		{"clients wait for the default timeout", []traffic{{50, ms, "A"}}, 16 * time.Second, "50 A of 50"},
		{"clients give up", []traffic{{50, ms, "A"}}, 21 * time.Second, ""},
		{"clients recover", []traffic{{60_000, ms, "A"}, {11, time.Second, ""}}, 0, ""},
	} {
		var w Window
		now := time.Unix(1e9, 0)
		for _, part := range c.traffic {
			for range part.n {
				now = now.Add(part.pause)
				w.Add(now, Failure{Reason: part.reason})
			}
		}
		got := ""
		if f := w.Failing(now.Add(c.later)); f != nil {
			got = fmt.Sprintf("%d %s of %d", f.GetFailures()[0].GetCount(), f.GetFailures()[0].GetReason(), f.GetTotal())
		}
		if got != c.want {
			t.Errorf("%s: got %q, want %q", c.name, got, c.want)
		}
	}
}

func BenchmarkAddSuccess(b *testing.B) {
	var w Window
	b.ReportAllocs()
	for b.Loop() {
		w.Add(time.Now(), Failure{})
	}
}
