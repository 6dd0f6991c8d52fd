package backup

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
)

const (
	namePrefix   = "decree-"
	timeLayout   = "20060102T150405.000Z"
	markerSuffix = ".verified"
)

// Series identifies the backups of one log. A restored cluster keeps its ID but begins a new series,
// so neither a rehearsal nor a restore of the wrong backup deletes the original cluster's backups.
type Series struct {
	Cluster  string
	Restored uint64 // the epoch of the last restore or recovery, or 0
}

// entry is a scheduled backup, or what an interrupted one has left behind.
type entry struct {
	Series
	saved    time.Time
	index    uint64
	verified bool // both the file and its marker exist
}

func (e entry) name() string {
	return fmt.Sprintf("%s%s-%d-%s-%d.snap", namePrefix, e.Cluster, e.Restored, e.saved.UTC().Format(timeLayout), e.index)
}

// compare orders a cluster's backups by their position in the log, because clocks can be wrong.
func (e entry) compare(o entry) int {
	return cmp.Or(cmp.Compare(e.Cluster, o.Cluster), cmp.Compare(e.Restored, o.Restored), cmp.Compare(e.index, o.index), e.saved.Compare(o.saved))
}

var entryName = regexp.MustCompile(`^` + namePrefix + `([\w-]+)-(\d+)-([\dT.]+Z)-(\d+)\.snap$`)

// parseEntries returns the entries, newest first within each cluster. It ignores all other files.
func parseEntries(names []string) (all []entry) {
	exists := map[string]bool{}
	for _, name := range names {
		exists[name] = true
	}
	for _, name := range names {
		name = strings.TrimSuffix(name, markerSuffix)
		m := entryName.FindStringSubmatch(name)
		if m == nil {
			continue
		}
		// A field that does not parse fails the comparison below.
		restored, _ := strconv.ParseUint(m[2], 10, 64)
		saved, _ := time.Parse(timeLayout, m[3])
		index, _ := strconv.ParseUint(m[4], 10, 64)
		if e := (entry{Series{m[1], restored}, saved, index, exists[name] && exists[name+markerSuffix]}); e.name() == name {
			all = append(all, e)
		}
	}
	slices.SortFunc(all, func(a, b entry) int { return b.compare(a) })
	return slices.Compact(all)
}

// expired returns what may be deleted now that latest is verified. Later entries belong to a newer
// leader, which may still be writing them.
func expired(all []entry, latest entry, keep int) (old []entry) {
	kept := 1
	for _, e := range all {
		switch {
		case e.Series != latest.Series || e.compare(latest) >= 0:
		case e.verified && kept < keep:
			kept++
		default:
			old = append(old, e)
		}
	}
	return old
}

var errNoBackup = errors.New("no verified backup was found; to read any other snapshot file, give its full name")

// restorable returns the verified backups of the current series, newest first. It does not guess
// between clusters: after a disaster, the newest backup may be that of an empty replacement. A
// restored cluster supersedes the original, unless the original has kept taking backups.
func restorable(all []entry, at Location) ([]entry, error) {
	var current, rivals []entry
	for _, e := range all {
		switch {
		case !e.verified:
		case len(current) == 0 || e.Series == current[0].Series:
			current = append(current, e)
		case len(rivals) > 0 && e.Series == rivals[len(rivals)-1].Series:
		case e.Cluster != current[0].Cluster || e.saved.After(time.UnixMilli(int64(current[0].Restored))):
			rivals = append(rivals, e) // The epoch of a restore is its time in milliseconds.
		}
	}
	if len(current) == 0 {
		return nil, fmt.Errorf("%s: %w", at, errNoBackup)
	}
	if len(rivals) == 0 {
		return current, nil
	}
	var choices []string
	for _, e := range append(rivals, current[0]) {
		choices = append(choices, at.join(e.name()).String())
	}
	return nil, fmt.Errorf("%s has backups of several clusters, so name one; the newest of each are %s", at, strings.Join(choices, " and "))
}
