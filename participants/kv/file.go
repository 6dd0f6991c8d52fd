package kv

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/fnv"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"runtime/debug"
	"strings"
	"time"

	"github.com/google/uuid"
	"github.com/hashicorp/go-hclog"
	"go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"
)

// Errors returned by [Open], for use with [errors.Is].
var (
	// ErrLocked means that another process, or another Store, has the file open.
	ErrLocked = errors.New("the file is in use by another process")
	// ErrForeign means that the file is not a kv store.
	ErrForeign = errors.New("not a decree kv file")
	// ErrDamaged means that the file is a kv store but is corrupt.
	ErrDamaged = errors.New("the file is corrupt")
	// ErrElsewhere means that a previously created file is missing from its
	// path, or that a different file is there.
	ErrElsewhere = errors.New("the store's file was not found")
)

// The buckets of a file.
var (
	dataBucket    = []byte("data")     // key -> value, committed
	stagedBucket  = []byte("staged")   // branch -> stage, prepared
	outcomeBucket = []byte("outcomes") // branch -> outcome, finished and remembered
	metaBucket    = []byte("meta")     // format; identity; cluster -> fence
)

var (
	formatKey   = []byte("format")
	format      = []byte("decree-kv 1")
	identityKey = []byte("identity")
)

const (
	// lockTimeout is the longest that Open waits for the file lock. A previous owner that is
	// shutting down needs a few milliseconds, and one locked file must not stall a leader that is
	// opening its participants.
	lockTimeout = 250 * time.Millisecond
	// mapSize is the initial size of the memory map. Growing the map blocks the writer until long
	// reads, such as audits, have finished, so it should be rare. A large map uses only address
	// space.
	mapSize = 256 << 20
	// inspections is how many times a file must fail inspect before it is reported as corrupt. The
	// file is not locked yet, so another process may change it between two reads.
	inspections = 3
)

var errAbsent = fmt.Errorf("%w: the file at its path is missing or empty", ErrElsewhere)

// errAlreadyOpen means that the path leads to the file in openOptions.current.
var errAlreadyOpen = errors.New("the file is already open")

func errDifferentFile(identity string) error {
	return fmt.Errorf("%w: a different file (%s) is at its path", ErrElsewhere, identity)
}

// file is an open bbolt file of this package.
type file struct {
	db       *bbolt.DB
	info     fs.FileInfo // describes the open file, even if its path later refers to another
	identity string
}

// openOptions configures openFile.
type openOptions struct {
	// identity, if not empty, is the identity that the file must have.
	identity string
	// existing prevents the creation of a file. An empty store would hide the fact that the data is
	// elsewhere.
	existing bool
	// current is the file that the caller has open and locked, if there is one.
	current fs.FileInfo
	// node is the name of the node that has the file. It becomes part of a new identity.
	node string
	// sync replaces bbolt's Sync in tests.
	sync func(*bbolt.DB) error
}

// openFile opens or creates the bbolt file and checks its identity.
func openFile(ctx context.Context, path string, how openOptions, log hclog.Logger) (f file, err error) {
	if err := ctx.Err(); err != nil {
		return file{}, err
	}
	fresh, err := inspect(path)
	for range inspections - 1 {
		if err == nil {
			break
		}
		fresh, err = inspect(path)
	}
	switch {
	case err != nil:
		return file{}, err
	case fresh && how.existing:
		return file{}, errAbsent
	}
	lockWait := lockTimeout
	if deadline, ok := ctx.Deadline(); ok {
		lockWait = max(min(lockWait, time.Until(deadline)), 1) // 0 would wait forever.
	}
	err = catchPanic(log, func() error {
		f.db, err = bbolt.Open(path, 0o600, &bbolt.Options{
			Timeout:         lockWait,
			FreelistType:    bbolt.FreelistMapType,
			InitialMmapSize: mapSize,
			OpenFile: func(path string, flags int, mode os.FileMode) (*os.File, error) {
				if how.existing {
					flags &^= os.O_CREATE // The file may have been deleted since it was inspected.
				}
				opened, err := os.OpenFile(path, flags, mode) // The path comes from an operator.
				if err != nil {
					return nil, err
				}
				f.info, err = opened.Stat()
				if err == nil && os.SameFile(f.info, how.current) {
					err = errAlreadyOpen
				}
				if err != nil {
					return nil, errors.Join(err, opened.Close())
				}
				return opened, nil
			},
		})
		return err
	})
	switch {
	case errors.Is(err, bolterrors.ErrTimeout):
		return file{}, fmt.Errorf("%w (waited %s)", ErrLocked, lockWait.Round(time.Millisecond))
	case how.existing && errors.Is(err, fs.ErrNotExist):
		return file{}, errAbsent
	case err != nil:
		return file{}, err
	}
	if err := syncOpened(f.db, how); err != nil {
		return file{}, errors.Join(err, f.db.Close())
	}
	err = catchPanic(log, func() (err error) {
		f.identity, err = initialise(f.db, how.node)
		return err
	})
	switch {
	case err != nil:
	case how.identity != "" && how.identity != f.identity:
		err = errDifferentFile(f.identity)
	case fresh:
		// bbolt syncs the file's data, but not its directory entry.
		err = syncDirectory(filepath.Dir(path))
		log.Info("created a new, empty store", "path", path, "identity", f.identity)
	}
	if err != nil {
		return file{}, errors.Join(err, f.db.Close())
	}
	return f, nil
}

// syncOpened makes the last write of a killed process durable. A repeated prepare or commit is
// answered from its record without a new write, so the record must survive a power cut.
func syncOpened(db *bbolt.DB, how openOptions) error {
	if how.sync != nil {
		return how.sync(db)
	}
	return db.Sync()
}

// initialise creates the buckets in an empty file, or checks the format of an existing one. It
// assigns a permanent identity to a file that has none.
func initialise(db *bbolt.DB, node string) (identity string, err error) {
	var found []byte
	empty := true
	err = db.View(func(tx *bbolt.Tx) error {
		if b := tx.Bucket(metaBucket); b != nil {
			found = append(found, b.Get(formatKey)...)
			identity = string(b.Get(identityKey))
		}
		first, _ := tx.Cursor().First()
		empty = first == nil
		return nil
	})
	switch {
	case err != nil:
		return "", err
	case string(found) == string(format) && identity != "":
		return identity, nil
	case found != nil && string(found) != string(format):
		return "", fmt.Errorf("%w of a supported version: found format %.64q, expected %q", ErrForeign, found, format)
	case found == nil && !empty:
		return "", fmt.Errorf("%w: a bbolt file with other contents", ErrForeign)
	}
	identity = newIdentity(node)
	return identity, db.Update(func(tx *bbolt.Tx) error {
		for _, name := range [][]byte{dataBucket, stagedBucket, outcomeBucket, metaBucket} {
			if _, err := tx.CreateBucketIfNotExists(name); err != nil {
				return err
			}
		}
		meta := tx.Bucket(metaBucket)
		return errors.Join(meta.Put(formatKey, format), meta.Put(identityKey, []byte(identity)))
	})
}

// newIdentity returns a unique file identity that includes the node's name.
func newIdentity(node string) string {
	identity := "kv:" + uuid.NewString()
	if node != "" {
		identity += "/" + node
	}
	return identity
}

// nodeOf returns the node on which an identity was created, or "".
func nodeOf(identity string) string {
	_, node, _ := strings.Cut(identity, "/")
	return node
}

// A bbolt file begins with two meta pages, each a page header followed by a meta record. See
// go.etcd.io/bbolt/internal/common.
const (
	pageHeaderSize = 16
	metaSize       = 64
	metaMagic      = 0xED0CDAED
	metaVersion    = 2
	freelistFlag   = 0x10
	noFreelist     = math.MaxUint64
)

// inspect checks a file before bbolt maps it. fresh is true if the file is missing or empty.
// Without this check, a truncated or overwritten file would make bbolt panic while it holds the
// lock, or crash the process by reading past the end of the file, with no useful error.
func inspect(path string) (fresh bool, err error) {
	file, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return true, nil
	}
	if err != nil {
		return false, err
	}
	defer file.Close()
	info, err := file.Stat()
	switch {
	case err != nil:
		return false, err
	case !info.Mode().IsRegular():
		return false, fmt.Errorf("%w: not a regular file", ErrForeign)
	case info.Size() == 0:
		return true, nil
	}
	latest, ok := latestMeta(file)
	switch want := int64(latest.pages) * int64(latest.pageSize); {
	case !ok:
		return false, fmt.Errorf("%w, or its header is corrupt", ErrForeign)
	case latest.freelist == noFreelist:
		return false, fmt.Errorf("%w: a bbolt file with other settings", ErrForeign)
	case info.Size() < want:
		return false, fmt.Errorf("%w: it has %d bytes, expected %d", ErrDamaged, info.Size(), want)
	case !isFreelist(file, latest):
		return false, fmt.Errorf("%w: its list of free pages is invalid", ErrDamaged)
	}
	return false, nil
}

type meta struct {
	pageSize uint32
	freelist uint64 // the freelist's page id
	pages    uint64
	txid     uint64
}

// latestMeta returns the newest valid meta record, which is the one that bbolt uses. ok is false if
// neither is valid.
func latestMeta(file *os.File) (latest meta, ok bool) {
	first, ok := readMeta(file, 0)
	at := int64(os.Getpagesize())
	if ok {
		at = int64(first.pageSize)
	}
	second, alsoOK := readMeta(file, at)
	if !ok || alsoOK && second.txid > first.txid {
		return second, alsoOK
	}
	return first, true
}

func readMeta(file *os.File, at int64) (meta, bool) {
	var page [pageHeaderSize + metaSize]byte
	if _, err := file.ReadAt(page[:], at); err != nil {
		return meta{}, false
	}
	m := page[pageHeaderSize:]
	sum := fnv.New64a()
	sum.Write(m[:metaSize-8]) // a hash never fails to write
	order := binary.NativeEndian
	if order.Uint32(m) != metaMagic || order.Uint32(m[4:]) != metaVersion || order.Uint64(m[56:]) != sum.Sum64() {
		return meta{}, false
	}
	return meta{
		pageSize: order.Uint32(m[8:]),
		freelist: order.Uint64(m[32:]),
		pages:    order.Uint64(m[40:]),
		txid:     order.Uint64(m[48:]),
	}, true
}

func isFreelist(file *os.File, m meta) bool {
	var header [pageHeaderSize]byte
	if _, err := file.ReadAt(header[:], int64(m.freelist)*int64(m.pageSize)); err != nil {
		return false
	}
	order := binary.NativeEndian
	return order.Uint64(header[:]) == m.freelist && order.Uint16(header[8:])&freelistFlag != 0
}

// catchPanic turns a panic caused by a corrupt file into an error, because the process may be
// serving other participants. It logs the stack.
func catchPanic(log hclog.Logger, fn func() error) (err error) {
	before := debug.SetPanicOnFault(true)
	defer debug.SetPanicOnFault(before)
	defer func() {
		if p := recover(); p != nil {
			log.Debug("panic while reading the file", "stack", string(debug.Stack()))
			err = fmt.Errorf("%w: %v", ErrDamaged, p)
		}
	}()
	return fn()
}

func syncDirectory(path string) error {
	dir, err := os.Open(path)
	if err != nil {
		return err
	}
	return errors.Join(dir.Sync(), dir.Close())
}

// A file that is removed, moved or replaced while it is open can still be read and written, but
// those writes are lost when the process exits. The store therefore checks the path before each
// commit and each snapshot, which takes a microsecond.

// atPath reports whether the path still refers to the open file.
func (f file) atPath() bool {
	found, err := os.Stat(f.db.Path())
	return err == nil && os.SameFile(found, f.info)
}

// moved reports whether the open file is not at its path any more.
func (s *Store) moved() bool {
	s.visible.RLock()
	defer s.visible.RUnlock()
	return !s.file.atPath()
}

// checkPath checks that the file is still at its path. If a copy is there instead, such as from a
// backup or on another mount, the store switches to the copy.
func (s *Store) checkPath() error {
	var err error
	if !s.file.atPath() {
		err = s.reopenCopy()
	}
	switch missing := err != nil; {
	case missing && !s.missing:
		s.log.Error("the file was removed, moved or replaced while it was open; calls fail until it is restored", "path", s.path, "identity", s.identity, "error", err)
	case !missing && s.missing:
		s.log.Info("the file was restored", "path", s.path)
	}
	s.missing = err != nil
	return err
}

// reopenCopy replaces the open file by the copy of it that is at its path.
func (s *Store) reopenCopy() error {
	copied, err := openFile(context.Background(), s.path, openOptions{identity: s.identity, existing: true, current: s.file.info}, s.log)
	if errors.Is(err, errAlreadyOpen) {
		return nil // The original file was put back after the caller's check.
	}
	if err != nil {
		return fmt.Errorf("%s: %w", s.path, err)
	}
	s.visible.Lock()
	left := s.file.db
	s.file = copied
	s.visible.Unlock()
	if err := errors.Join(left.Close(), catchPanic(s.log, s.rebuild)); err != nil {
		return s.fail(err)
	}
	return nil
}
