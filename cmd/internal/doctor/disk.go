package doctor

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/fsm"
)

const (
	// syncedBytes is the size of a small entry's write, and one page of most disks.
	syncedBytes = 4096
	// syncs and syncTime bound the measurement. They allow enough samples for a p99 without a long
	// wait.
	syncs    = 200
	syncTime = 2 * time.Second
	// A decision waits for one sync, or for two with a boltdb log. etcd recommends the same limit
	// of 10 ms at p99.
	slowSync = 10 * time.Millisecond
	// At badSync a decision takes 100 to 200 ms and queues build up. A node that falls behind by an
	// election timeout is effectively down.
	badSync = 100 * time.Millisecond
	// No disk syncs faster than fakeSync, so a faster write was only cached in memory.
	fakeSync = 10 * time.Microsecond
	// minInodes is far above the few files that a node has.
	minInodes = 1000
)

// disk checks the data directory, or the directory in which it will be made.
func (e *checker) disk() {
	dir := e.Config.DataDir
	if e.adopted {
		e.report("data", "", Skip, "pass the node's configuration file with --config", "the node's data directory is unknown")
		return
	}
	if dir == "" {
		e.report("data", "", Skip, "set --data-dir", "no data directory is configured")
		return
	}
	where, ok := e.directory(dir)
	if !ok {
		return
	}
	e.fileSystem(where)
	e.space(where)
	e.syncing(where)
}

// directory reports whether the node can use its data directory, and where on disk it is or
// will be.
func (e *checker) directory(dir string) (where string, usable bool) {
	info, err := os.Stat(dir)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		e.fresh = true
		where = existing(dir)
		if err := writable(where); err != nil {
			e.report("data", dir, Fail, "create it: install -d -o USER "+dir, "does not exist and cannot be created: %s", err)
			return "", false
		}
		e.report("data", dir, OK, "", "does not exist yet; the node will create it")
		return where, true
	case err != nil:
		e.report("data", dir, Fail, "grant access to the user that runs decree", "%s", err)
		return "", false
	case !info.IsDir():
		e.report("data", dir, Fail, "set --data-dir to a directory that only this node uses", "is not a directory")
		return "", false
	}
	if err := writable(dir); err != nil {
		e.report("data", dir, Fail, fmt.Sprintf("change the owner to the user that runs decree: chown -R USER %s", dir), "is not writable: %s", err)
		return "", false
	}
	if mode := info.Mode().Perm(); mode&0o022 != 0 {
		e.report("data", dir, Warn, "chmod 700 "+dir, "mode %#o: other users can modify the log", mode)
		return dir, true
	}
	e.owner(dir)
	return dir, true
}

// owner checks whose data is in the directory.
func (e *checker) owner(dir string) {
	phase, err := cluster.InspectDir(dir, e.Config.NodeID, cluster.LogStore(e.Config.LogStore))
	switch {
	case errors.Is(err, cluster.ErrDirInUse):
		e.report("data", dir, OK, "", "in use by a running process")
	case errors.Is(err, cluster.ErrForeignDir):
		e.report("data", dir, Fail, "a data directory belongs to one node permanently; correct --data-dir or --node-id", "%s", err)
	case errors.Is(err, cluster.ErrRemoved) && e.Config.AutoAdmit && len(e.Config.Peers) > 1:
		e.report("data", dir, Warn, "start the node only if it should erase this data and rejoin", "%s", cluster.ErrRemoved)
	case errors.Is(err, cluster.ErrRemoved):
		e.report("data", dir, Fail, "to reuse the machine, empty the directory and add the node again (decree cluster add)", "%s", err)
	case err != nil:
		e.report("data", dir, Fail, "do not delete anything; if the log is lost, start the node on an empty directory and add it again", "%s", err)
	case phase == "":
		e.fresh = true
		e.report("data", dir, OK, "", "empty")
	default:
		if err := fsm.CheckHistory(filepath.Join(dir, cluster.HistoryDir)); err != nil {
			e.report("data", dir, Fail, "do not delete anything; if the history is damaged, start the node on an empty directory and add it again", "%s", err)
			return
		}
		e.report("data", dir, OK, "", "belongs to node %s (%s)", e.Config.NodeID, phase)
	}
}

// existing returns the nearest existing ancestor of path.
func existing(path string) string {
	for {
		parent := filepath.Dir(path)
		if info, err := os.Stat(parent); err == nil && info.IsDir() || parent == path {
			return parent
		}
		path = parent
	}
}

// writable tries to make a file.
func writable(dir string) error {
	f, err := os.CreateTemp(dir, ".decree-doctor-")
	if err != nil {
		return errors.Unwrap(err) // The caller reports the path.
	}
	return errors.Join(f.Close(), os.Remove(f.Name()))
}

func (e *checker) space(dir string) {
	free, inodes, err := freeSpace(dir)
	headroom, reserve := uint64(max(0, e.Config.DiskHeadroom)), uint64(max(0, e.Config.DiskReserve))
	remedy := "free up disk space, or move the data directory to a larger disk"
	switch {
	case err != nil:
		e.report("space", "", Skip, "", "%s", err)
	case free < headroom:
		e.report("space", "", Fail, remedy, "%s free; a leader rejects new transactions below --disk-headroom (%s)", bytes(free), bytes(headroom))
	case e.fresh && free < headroom+reserve:
		e.report("space", "", Warn, remedy, "%s free, less than --disk-headroom plus --disk-reserve (%s)", bytes(free), bytes(headroom+reserve))
	case inodes < minInodes:
		e.report("space", "", Warn, "delete unneeded files on that disk to free inodes", "%s free, but only %d inodes are left", bytes(free), inodes)
	default:
		e.report("space", "", OK, "", "%s free", bytes(free))
	}
}

// bytes formats a size for display.
func bytes(n uint64) string {
	switch {
	case n >= 10<<30:
		return fmt.Sprintf("%d GiB", n>>30)
	case n >= 1<<20:
		return fmt.Sprintf("%d MiB", n>>20)
	default:
		return fmt.Sprintf("%d KiB", n>>10)
	}
}

func (e *checker) fileSystem(dir string) {
	name, kind := fileSystemOf(dir)
	switch kind {
	case volatileSystem:
		e.report("file system", "", Fail, "put the data directory on a disk", "%s is held in memory, so a reboot loses acknowledged transactions", name)
	case remoteSystem:
		e.report("file system", "", Warn, "use a local disk; Raft already replicates the data", "%s may not provide reliable fsync and file locks", name)
	case layeredSystem:
		e.report("file system", "", Warn, "mount a volume for the data directory", "%s is a container's writable layer, which is deleted with the container", name)
	case unknownSystem:
		e.report("file system", "", Skip, "", "unknown: %s", cmp.Or(name, "not reported on this platform"))
	default:
		e.report("file system", "", OK, "", "%s", name)
	}
}

// systemKind classifies file systems by their suitability for the log.
type systemKind int

const (
	unknownSystem systemKind = iota
	localSystem
	layeredSystem
	remoteSystem
	volatileSystem
)

// syncing measures small synced writes where the log will be.
func (e *checker) syncing(dir string) {
	took, err := timeSyncs(dir, (*os.File).Sync)
	if err != nil {
		e.report("fsync", "", Fail, "check the kernel log, and do not keep data on a disk where fsync fails", "%s", err)
		return
	}
	r, remedy := rateSyncs(took)
	e.report("fsync", "", r, remedy, "p50 %s, p99 %s, max %s over %d writes of 4 KiB",
		short(percentile(took, 50)), short(percentile(took, 99)), short(took[len(took)-1]), len(took))
}

// rateSyncs judges sorted durations of syncs.
func rateSyncs(took []time.Duration) (Result, string) {
	p50, p99 := percentile(took, 50), percentile(took, 99)
	switch {
	case p99 >= badSync:
		return Fail, "use a faster, dedicated disk, because every decision waits for an fsync"
	case p99 >= slowSync:
		return Warn, "use a dedicated disk: every decision waits for an fsync, or for two with a boltdb log (raft.db); --log-store wal migrates that log irreversibly"
	case p50 < fakeSync:
		return Warn, "fsync is too fast for a real disk; check for a volatile write cache, which loses data in a power failure"
	default:
		return OK, ""
	}
}

// timeSyncs repeatedly appends to a file and syncs it. It returns the sorted durations.
func timeSyncs(dir string, sync func(*os.File) error) (took []time.Duration, err error) {
	f, err := os.CreateTemp(dir, ".decree-doctor-")
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, f.Close(), os.Remove(f.Name())) }()
	block := make([]byte, syncedBytes)
	for start := time.Now(); len(took) < syncs && (len(took) == 0 || time.Since(start) < syncTime); {
		block[0]++
		began := time.Now()
		if _, err := f.Write(block); err != nil {
			return nil, err
		}
		if err := sync(f); err != nil {
			return nil, err
		}
		took = append(took, time.Since(began))
	}
	slices.Sort(took)
	return took, nil
}

// percentile returns the nearest-rank percentile of sorted values.
func percentile(sorted []time.Duration, percent int) time.Duration {
	return sorted[(len(sorted)*percent+99)/100-1]
}

// short formats a duration with about three significant digits.
func short(d time.Duration) string {
	switch {
	case d >= time.Second:
		return d.Round(10 * time.Millisecond).String()
	case d >= time.Millisecond:
		return d.Round(10 * time.Microsecond).String()
	default:
		return d.Round(time.Microsecond).String()
	}
}
