package backup

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"
)

func TestWhichBackupARestoreChooses(t *testing.T) {
	at := func(hour int) time.Time { return time.Date(2026, 5, 2, hour, 0, 0, 0, time.UTC) }
	original, restored := Series{"a", 0}, Series{"a", uint64(at(5).UnixMilli())}
	for name, c := range map[string]struct {
		entries []entry // the first is chosen
		refusal string
	}{
		"a clock went back":             {[]entry{{original, at(1), 100, true}, {original, at(2), 99, true}}, ""},
		"the last is unverified":        {[]entry{{original, at(1), 1, true}, {original, at(2), 2, false}}, ""},
		"none is verified":              {[]entry{{original, at(2), 2, false}}, "no verified backup"},
		"an earlier restore":            {[]entry{{restored, at(6), 5, true}, {original, at(4), 9, true}}, ""},
		"a rehearsal of a restore":      {[]entry{{restored, at(7), 5, true}, {original, at(6), 9, true}}, "several clusters"},
		"a replacement after a restore": {[]entry{{Series{"b", restored.Restored}, at(7), 5, true}, {original, at(4), 9, true}}, "several clusters"},
		"an empty replacement":          {[]entry{{Series{"b", 0}, at(7), 5, true}, {original, at(6), 9, true}}, "several clusters"},
	} {
		t.Run(name, func(t *testing.T) {
			dir := Location{Path: t.TempDir()}
			for _, e := range c.entries {
				plant(t, dir.Path, e)
			}
			all, err := NewStore(dir, nil).list(t.Context())
			must(t, err)
			if got, err := restorable(all, dir); c.refusal != "" {
				wantError(t, err, c.refusal)
			} else if err != nil || got[0] != c.entries[0] {
				t.Errorf("got %v, %v", got, err)
			}
		})
	}
}

func TestARefusalNamesTheNewestBackupOfEachCluster(t *testing.T) {
	var all []entry
	for _, cluster := range []string{"c", "b", "a"} {
		all = append(all, entry{Series{cluster, 0}, time.Now(), 2, true}, entry{Series{cluster, 0}, time.Now(), 1, true})
	}
	_, err := restorable(all, Location{Path: "backups"})
	for _, e := range all {
		if strings.Contains(fmt.Sprint(err), e.name()) != (e.index == 2) {
			t.Errorf("%s: %v", e.name(), err)
		}
	}
}

func TestAnUnverifiedBackupDoesNotTakeThePlaceOfAVerifiedOne(t *testing.T) {
	at := func(index uint64, verified bool) entry { return entry{Series{"a", 0}, time.Time{}, index, verified} }
	if old := expired([]entry{at(2, false), at(1, true)}, at(3, true), 2); !slices.Equal(old, []entry{at(2, false)}) {
		t.Errorf("%v would be deleted", old)
	}
}
