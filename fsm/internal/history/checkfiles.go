package history

import (
	"cmp"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/decree-tx/decree/fsm/support/filewatch"
)

// CheckFiles returns an error if a table or a manifest of the open store was deleted, replaced or truncated.
// It leaves out the index for lists, which Open can rebuild.
func (s *Store) CheckFiles() error {
	return s.use(func() error {
		return cmp.Or(
			s.health.manifests.Check(),
			s.recordTables.check(s.records, s.opts.FS.PathJoin(s.opts.Dir, recordsDir), recordsOptions(s.opts, s.health)),
			s.keyTables.check(s.keys, s.opts.FS.PathJoin(s.opts.Dir, keysDir), keysOptions(s.opts, s.health, &s.keyBytes)),
		)
	})
}

// checkedTables repeats Open's check of a database's tables, but reads only those that are new or have changed.
type checkedTables struct {
	mu       sync.Mutex
	modified map[string]time.Time // guarded by mu: the modification time with which each table passed
}

func (c *checkedTables) check(db *pebble.DB, dir string, opts *pebble.Options) (first error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	opts.EnsureDefaults()
	passed := make(map[string]time.Time, len(c.modified))
	for _, table := range liveTables(db) {
		name := opts.FS.PathJoin(dir, table.BackingSSTNum.String()+".sst")
		info, err := opts.FS.Stat(name)
		if err == nil && (uint64(info.Size()) != table.Size || !info.ModTime().Equal(c.modified[name])) {
			err = checkTable(name, table.TableInfo, opts)
		}
		same := func(t pebble.SSTableInfo) bool { return t.FileNum == table.FileNum }
		if err == nil {
			passed[name] = info.ModTime()
		} else if first == nil && slices.ContainsFunc(liveTables(db), same) { // A compaction may have deleted it.
			first = filewatch.Explain(name, fmt.Errorf("check %s: %w", name, err))
		}
	}
	c.modified = passed
	return first
}

func liveTables(db *pebble.DB) []pebble.SSTableInfo {
	levels, _ := db.SSTables() // it fails only with options that read the tables
	return slices.Concat(levels...)
}

// manifestWatch watches Pebble's marker files, and the manifests that they name. Pebble also keeps the
// previous manifest, which no start needs.
type manifestWatch struct {
	*filewatch.Set
	disk vfs.FS
}

func newManifestWatch(disk vfs.FS) manifestWatch {
	stat := func(path string) (fs.FileInfo, error) { return disk.Stat(path) }
	if disk == vfs.Default {
		stat = os.Stat // Pebble's wrapper hides the file's identity.
	}
	return manifestWatch{filewatch.New(stat), disk}
}

// addExisting watches the markers of a database that is about to be opened.
func (w manifestWatch) addExisting(dir string) {
	names, _ := w.disk.List(dir) // Pebble creates a missing directory, and reports any other error.
	slices.Sort(names)
	for _, kind := range []string{"marker.format-version.", "marker.manifest."} {
		for _, name := range slices.Backward(names) {
			if strings.HasPrefix(name, kind) {
				w.forMarker(w.disk.PathJoin(dir, name), w.Add)
				break // A crash can leave older markers behind.
			}
		}
	}
}

// forMarker calls do with a marker file and with the manifest that it names, if any. It ignores other files.
func (w manifestWatch) forMarker(path string, do func(string)) {
	base := w.disk.PathBase(path)
	if !strings.HasPrefix(base, "marker.") {
		return
	}
	do(path)
	if i := strings.Index(base, "MANIFEST-"); i >= 0 {
		do(w.disk.PathJoin(w.disk.PathDir(path), base[i:]))
	}
}
