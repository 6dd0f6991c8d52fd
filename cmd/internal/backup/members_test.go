package backup

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestOnlyEarlierClustersWithTheSameMembersAreReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := NewStore(Location{Path: t.TempDir()}, nil)
		same := Members{"n1=a:1", "n2=b:1"}
		for _, step := range []struct {
			name    string
			series  Series
			members Members
			want    string
		}{
			{"the original", Series{"a", 0}, same, ""},
			{"a neighbour", Series{"b", 0}, Members{"n1=c:1", "n2=d:1"}, ""},
			{"a rehearsal", Series{"a", 5}, Members{"n1=e:1"}, ""},
			{"an empty replacement", Series{"c", 0}, Members{same[1], same[0]}, "decree-a-0-"},
			{"its next leader", Series{"c", 0}, same, "decree-a-0-"},
			{"the original, whose volumes came back", Series{"a", 0}, same, ""},
			{"the restored original", Series{"a", 9}, same, ""},
		} {
			l := newLeader(store, step.series, "state")
			l.Source.Members = func() []Members { return []Members{step.members, step.members} }
			l.runFor(t, time.Minute)
			if old := l.Status().Old; len(old) != min(1, len(step.want)) || !strings.Contains(strings.Join(old, ""), step.want) {
				t.Errorf("%s reports %q, want %q", step.name, old, step.want)
			}
		}
	})
}

func TestASuspectLogIsNotBackedUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		inDirectory(dir).runFor(t, 150*time.Minute)
		l := inDirectory(dir)
		l.suspect.Store(true)
		l.start(t)
		time.Sleep(5 * time.Hour)
		wantBackups(t, dir, "00:00 01:00 02:00")
		if l.Status().Last.IsZero() {
			t.Error("the status lacks the last backup")
		}
		l.suspect.Store(false)
		time.Sleep(time.Minute)
		wantBackups(t, dir, "01:00 02:00 07:30")
	})
}
