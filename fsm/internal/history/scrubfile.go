package history

import (
	"encoding/json"
	"errors"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// scrubFile holds a savedScrub as one frame of JSON. It is only a hint: a node ignores one that it
// cannot read, and releases up to 0.4.0 leave it untouched while they change the store.
const scrubFile = "SCRUB"

type savedScrub struct {
	Completed time.Time  // the end of the last complete pass
	Pass      *savedPass // nil between passes
}

type savedPass struct {
	View      View
	Checksums []byte
	Counts    Counts
	Sums      [][2]uint64 // the count and the hash of each period
	Stage     stage
	Next      []byte
}

// saveScrub records the progress of a pass, which may be nil. A failure only costs that progress.
func (s *Store) saveScrub(p *pass) {
	saved := savedScrub{Completed: s.Scrubbed()}
	if p != nil {
		saved.Pass = &savedPass{View: p.view, Checksums: p.want.Encode(), Counts: p.Counts, Stage: p.stage, Next: p.next}
		for _, sum := range p.sums {
			saved.Pass.Sums = append(saved.Pass.Sums, [2]uint64{sum.count, sum.hash})
		}
	}
	if err := saved.write(s.opts.FS, s.opts.FS.PathJoin(s.opts.Dir, scrubFile)); err != nil {
		s.opts.Logger.Warn("cannot save the progress of the scrub", "error", err)
	}
}

func (saved savedScrub) write(disk vfs.FS, name string) error {
	raw, err := json.Marshal(saved)
	if err != nil {
		return err
	}
	f, err := disk.Create(name+".tmp", vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	if err := errors.Join(writeFrame(f, raw), f.Sync(), f.Close()); err != nil {
		return err
	}
	if err := disk.Rename(name+".tmp", name); err != nil {
		return err
	}
	return syncDir(disk, disk.PathDir(name))
}

// loadScrub restores the time of the last complete pass, and returns the interrupted pass or nil.
func (s *Store) loadScrub() *pass {
	f, err := s.opts.FS.Open(s.opts.FS.PathJoin(s.opts.Dir, scrubFile))
	if err != nil {
		return nil
	}
	defer f.Close()
	var saved savedScrub
	if raw, err := readFrame(f, nil); err != nil || json.Unmarshal(raw, &saved) != nil {
		return nil
	}
	s.scrubbed.Store(&saved.Completed)
	if saved.Pass == nil {
		return nil
	}
	checksums, err := DecodeChecksums(saved.Pass.Checksums)
	p := newPass(Contents{saved.Pass.View, checksums})
	if err != nil || len(p.sums) != len(saved.Pass.Sums) {
		return nil
	}
	p.Counts, p.stage, p.next = saved.Pass.Counts, saved.Pass.Stage, saved.Pass.Next
	for i, pair := range saved.Pass.Sums {
		p.sums[i] = sum{pair[0], pair[1]}
	}
	return p
}
