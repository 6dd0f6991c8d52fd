package backup

import (
	"io"
	"slices"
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

func TestALogThatBecomesSuspectDuringABackupDeletesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		inDirectory(dir).runFor(t, 150*time.Minute)
		l := inDirectory(dir)
		l.Source.Verify = func(io.Reader) error { l.suspect.Store(true); return nil }
		l.runFor(t, time.Hour)
		wantBackups(t, dir, "00:00 01:00 02:00 03:00")
	})
}

func TestEachListOfMembersIsRecordedOnceForEachSeries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := inDirectory(t.TempDir())
		record := func(series Series, m Members) error {
			time.Sleep(time.Second)
			names, err := l.Store.names(t.Context())
			must(t, err)
			return l.Store.recordMembers(t.Context(), names, series, []Members{m})
		}
		for range 2 {
			must(t, record(Series{"a", 0}, Members{"n1=a:1"}))
			must(t, record(Series{"a", 0}, Members{"n1=b:1"}))
			must(t, record(Series{"b", 0}, Members{"n1=a:1"}))
		}
		if names, _ := l.Store.names(t.Context()); len(names) != 3 {
			t.Errorf("the store has %v", names)
		}
		l.inject("full")
		wantError(t, record(Series{"c", 0}, Members{"n1=a:1"}), "no space left")
	})
}

func TestOnlyTheNewestVerifiedBackupOfAnEarlierClusterIsReported(t *testing.T) {
	dir, members, earlier := t.TempDir(), []Members{{"n1=a:1"}}, Series{"a", 0}
	s, newest := NewStore(Location{Path: dir}, nil), entry{earlier, time.Now(), 2, true}
	must(t, s.recordMembers(t.Context(), nil, earlier, members))
	for _, e := range []entry{{earlier, time.Now(), 1, true}, newest, {earlier, time.Now(), 3, false}} {
		plant(t, dir, e)
	}
	if got, err := s.BackupsOf(t.Context(), members[0]); err != nil || !slices.Equal(got, []string{s.at.join(newest.name()).String()}) {
		t.Errorf("got %v, %v", got, err)
	}
	names, err := s.names(t.Context())
	if got := s.oldBackups(names, Series{"b", 5}, members); err != nil || got != nil {
		t.Errorf("a restored cluster reports %v, %v", got, err)
	}
}
