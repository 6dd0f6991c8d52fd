package backup

import (
	"context"
	"crypto/sha256"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Members lists a cluster's nodes as "ID=ADDRESS", in any order.
type Members []string

func (m Members) text() string { return strings.Join(slices.Sorted(slices.Values(m)), "\n") + "\n" }

func (m Members) digest() string { return fmt.Sprintf("%.8x", sha256.Sum256([]byte(m.text()))) }

// membersFile records that a series had some members. Its name has their digest, so a listing is enough to
// compare them, and no file is ever overwritten. Releases without these files ignore them.
type membersFile struct {
	Series
	written string // in timeLayout, which sorts by time
	digest  string
}

func (f membersFile) name() string {
	return fmt.Sprintf("%s%s-%d-%s-%s.members", namePrefix, f.Cluster, f.Restored, f.written, f.digest)
}

var membersName = regexp.MustCompile(`^` + namePrefix + `([\w-]+)-(\d+)-([\dT.]+Z)-([0-9a-f]+)\.members$`)

// parseMembersFiles returns the oldest file first.
func parseMembersFiles(names []string) (all []membersFile) {
	for _, name := range names {
		if m := membersName.FindStringSubmatch(name); m != nil {
			restored, _ := strconv.ParseUint(m[2], 10, 64) // An invalid number matches no backup.
			all = append(all, membersFile{Series{m[1], restored}, m[3], m[4]})
		}
	}
	slices.SortFunc(all, func(a, b membersFile) int { return strings.Compare(a.written, b.written) })
	return all
}

// recordMembers writes the files that are missing from a listing.
func (s *Store) recordMembers(ctx context.Context, names []string, series Series, lists []Members) error {
	files := parseMembersFiles(names)
	for _, m := range lists {
		if slices.ContainsFunc(files, func(f membersFile) bool { return f.Series == series && f.digest == m.digest() }) {
			continue
		}
		f := membersFile{series, time.Now().UTC().Format(timeLayout), m.digest()}
		if err := s.writeText(ctx, f.name(), m.text()); err != nil {
			return err
		}
		files = append(files, f)
	}
	return nil
}

// BackupsOf returns the path or URL of the newest verified backup of each cluster that has had these members.
func (s *Store) BackupsOf(ctx context.Context, m Members) ([]string, error) {
	names, err := s.names(ctx)
	return s.oldBackups(names, Series{}, []Members{m}), err
}

// oldBackups is BackupsOf for the clusters that came before own. A restored cluster has none, because an
// operator chose its state.
func (s *Store) oldBackups(names []string, own Series, lists []Members) (found []string) {
	earlier := map[Series]bool{}
	for _, f := range parseMembersFiles(names) {
		if f.Cluster == own.Cluster || own.Restored != 0 {
			break
		}
		if slices.ContainsFunc(lists, func(m Members) bool { return m.digest() == f.digest }) {
			earlier[f.Series] = true
		}
	}
	var previous string
	for _, e := range parseEntries(names) {
		if e.verified && earlier[e.Series] && e.Cluster != previous {
			found, previous = append(found, s.at.join(e.name()).String()), e.Cluster
		}
	}
	return found
}
