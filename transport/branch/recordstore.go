package branch

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"

	"go.etcd.io/bbolt"
)

// The file has this layout:
//
//	decree/
//	  format              "1"
//	  holds/              held name -> name of the branch that holds it
//	  clusters/<id>/
//	    fence             epoch and horizon, 8 bytes each
//	    open/             branch key -> record of a branch that is waiting for a decision
//	    done/             branch key -> record of a finished branch
//
// A branch key is the txid followed by the branch number in two bytes, so a bucket is sorted by
// age. The open bucket's sequence number holds its record count, which bbolt stores in the same
// transaction at no extra cost.
var (
	rootName     = []byte("decree")
	formatName   = []byte("format")
	holdsName    = []byte("holds")
	clustersName = []byte("clusters")
	fenceName    = []byte("fence")
	openName     = []byte("open")
	doneName     = []byte("done")
)

const (
	format = "1"
	// maxClusters limits the clusters that can use one service, because each cluster's state is
	// kept forever. A service normally has one cluster, or two during a migration.
	maxClusters = 16
	// forgetAtOnce limits the expired records that one write deletes, so that a large jump of the
	// horizon does not delay the request that carries it.
	forgetAtOnce = 32
)

// recordStore keeps the records of one service, in a bbolt file.
type recordStore struct {
	db      *bbolt.DB
	commits *groupCommit
	maxOpen int
}

// openRecordStore creates any missing buckets and checks the file's format.
func openRecordStore(db *bbolt.DB, maxOpen int) (*recordStore, error) {
	if db.NoSync || db.IsReadOnly() {
		return nil, errors.New("the file must be writable and must not set NoSync, because votes must survive a power failure")
	}
	err := db.Update(func(tx *bbolt.Tx) error {
		root, err := tx.CreateBucketIfNotExists(rootName)
		if err != nil {
			return err
		}
		switch was := root.Get(formatName); string(was) {
		case format:
		case "":
			err = root.Put(formatName, []byte(format))
		default:
			err = fmt.Errorf("unsupported format %q; this version supports %q", was, format)
		}
		_, err1 := root.CreateBucketIfNotExists(holdsName)
		_, err2 := root.CreateBucketIfNotExists(clustersName)
		return errors.Join(err, err1, err2)
	})
	if err != nil {
		return nil, fmt.Errorf("open the branch records in %s: %w", db.Path(), err)
	}
	return &recordStore{db: db, commits: newGroupCommit(db), maxOpen: maxOpen}, nil
}

// change checks m against the fence, raises the fence, and runs f on the branch's entry, in a bbolt
// transaction that other branches may share. f may run several times, and only its last run takes
// effect. If f returns an error, its writes are rolled back; see also replaceWith.
func (l *recordStore) change(ctx context.Context, m message, f func(*entry) error) error {
	return l.commits.do(ctx, l.unit(m, f, true))
}

// writeOutcome is like change, but skips the fence, which m passed before the service was called.
// The outcome of that call must be recorded even if the request was canceled or a new leader has
// raised the fence since.
func (l *recordStore) writeOutcome(m message, f func(*entry) error) error {
	return l.commits.do(context.Background(), l.unit(m, f, false))
}

func (l *recordStore) unit(m message, f func(*entry) error, fenced bool) work {
	return func(tx *bbolt.Tx) (bool, error) {
		e, err := l.entry(tx, m)
		if err != nil {
			return true, err
		}
		if fenced {
			err = e.admit(m)
		}
		if err == nil {
			err = f(e)
		}
		var in *replaceWith
		if errors.As(err, &in) {
			return true, &undoAndRun{l.unit(m, in.write, fenced)}
		}
		if err == nil {
			err = e.forget()
		}
		return e.changed, err
	}
}

// replaceWith is an error that the callback of change returns to roll back its writes and run write
// instead, in the same commit.
type replaceWith struct{ write func(*entry) error }

func (*replaceWith) Error() string { return "undone" }

// entry gives access to one branch's record during a bbolt transaction.
type entry struct {
	tx      *bbolt.Tx
	cluster *bbolt.Bucket
	key     branchKey
	fence   Fence
	record  Record
	maxOpen int
	changed bool // whether the transaction has something to commit
}

func (l *recordStore) entry(tx *bbolt.Tx, m message) (*entry, error) {
	clusters := tx.Bucket(rootName).Bucket(clustersName)
	e := &entry{tx: tx, key: m.key(), maxOpen: l.maxOpen}
	e.cluster = clusters.Bucket([]byte(m.branch.Cluster))
	if e.cluster == nil {
		e.changed = true
		if err := e.addCluster(clusters, m.branch.Cluster); err != nil {
			return nil, err
		}
	}
	var err error
	if e.fence, err = readFence(e.cluster); err != nil {
		return nil, err
	}
	for _, name := range [][]byte{openName, doneName} {
		raw := e.cluster.Bucket(name).Get(e.key[:])
		if raw == nil {
			continue
		}
		if e.record, err = unmarshalRecord(raw); err != nil {
			return nil, err
		}
	}
	return e, nil
}

func (e *entry) addCluster(clusters *bbolt.Bucket, id string) error {
	known := 0
	err := clusters.ForEachBucket(func([]byte) error { known++; return nil })
	if err != nil {
		return err
	}
	if known >= maxClusters {
		return ErrClusters
	}
	if e.cluster, err = clusters.CreateBucket([]byte(id)); err != nil {
		return err
	}
	_, err = e.cluster.CreateBucket(openName)
	_, err2 := e.cluster.CreateBucket(doneName)
	return errors.Join(err, err2)
}

// admit rejects a message from an older epoch (R8). Otherwise it raises the stored epoch and
// horizon (R11).
func (e *entry) admit(m message) error {
	raised, err := e.fence.admit(m)
	if err != nil || raised == e.fence {
		return err
	}
	e.fence = raised
	e.changed = true
	return e.cluster.Put(fenceName, raised.marshal())
}

// checkOpenLimit rejects a new branch if too many are open (R14). It runs before the service is
// called, so a rejection leaves nothing to undo.
func (e *entry) checkOpenLimit() error {
	if e.record.State.Open() || e.cluster.Bucket(openName).Sequence() < uint64(e.maxOpen) {
		return nil
	}
	return fmt.Errorf("%w: %d", errFull, e.maxOpen)
}

// put stores the branch's record in the open or the done bucket. For a finished branch, it releases
// the holds and drops the payload.
func (e *entry) put(r Record) error {
	e.changed = true
	open, done := e.cluster.Bucket(openName), e.cluster.Bucket(doneName)
	if !r.State.Open() {
		if err := e.release(); err != nil {
			return err
		}
		r.Payload, r.Holds = nil, nil
	}
	raw, err := r.marshal()
	if err != nil {
		return err
	}
	was := e.record.State.Open()
	e.record = r
	switch {
	case was && !r.State.Open():
		err = errors.Join(open.Delete(e.key[:]), open.SetSequence(open.Sequence()-1), done.Put(e.key[:], raw))
	case !r.State.Open():
		err = done.Put(e.key[:], raw)
	case !was:
		err = errors.Join(open.SetSequence(open.Sequence()+1), open.Put(e.key[:], raw))
	default:
		err = open.Put(e.key[:], raw)
	}
	return err
}

// answer answers a commit or an abort from the stored record, if possible, and writes a tombstone
// if one is needed.
func (e *entry) answer(d decision, m message) (answer error, known bool, err error) {
	known, closing, answer := d.answer(e.record, e.fence.expired(m.id))
	if closing != nil {
		err = e.put(*closing)
	}
	return answer, known, err
}

// release releases the branch's holds.
func (e *entry) release() error {
	holds := e.tx.Bucket(rootName).Bucket(holdsName)
	for _, name := range e.record.Holds {
		if err := holds.Delete([]byte(name)); err != nil {
			return err
		}
	}
	return nil
}

// forget deletes finished records older than the horizon, oldest first (R11). Later writes delete
// any that remain. It runs after the entry's own change, so that a request never deletes the record
// that it needs.
func (e *entry) forget() error {
	done := e.cluster.Bucket(doneName)
	var old []branchKey
	c := done.Cursor()
	for k, _ := c.First(); k != nil && len(old) < forgetAtOnce && e.fence.expired(branchKey(k).txid()); k, _ = c.Next() {
		old = append(old, branchKey(k))
	}
	for _, k := range old {
		e.changed = true
		if err := done.Delete(k[:]); err != nil {
			return err
		}
	}
	return nil
}

// look reads a branch's record without checking the fence.
func (l *recordStore) look(_ context.Context, m message) (r Record, err error) {
	err = l.db.View(func(tx *bbolt.Tx) error {
		cluster := tx.Bucket(rootName).Bucket(clustersName).Bucket([]byte(m.branch.Cluster))
		if cluster == nil {
			return nil
		}
		key := m.key()
		raw := cluster.Bucket(openName).Get(key[:])
		if raw == nil {
			raw = cluster.Bucket(doneName).Get(key[:])
		}
		if raw == nil {
			return nil
		}
		r, err = unmarshalRecord(raw)
		return err
	})
	return r, err
}

// branchKey is a branch's key in its cluster's buckets.
type branchKey [txidSize + 2]byte

func (k branchKey) txid() txid  { return txid(k[:txidSize]) }
func (k branchKey) number() int { return int(binary.BigEndian.Uint16(k[txidSize:])) }

// open lists the branches that are waiting for a decision, oldest first.
func (l *recordStore) open(_ context.Context, cluster string) (open []Branch, err error) {
	err = l.db.View(func(tx *bbolt.Tx) error {
		b := tx.Bucket(rootName).Bucket(clustersName).Bucket([]byte(cluster))
		if b == nil {
			return nil
		}
		return b.Bucket(openName).ForEach(func(k, _ []byte) error {
			key := branchKey(k)
			open = append(open, Branch{Cluster: cluster, TxID: key.txid().String(), Number: key.number()})
			return nil
		})
	})
	return open, err
}

// broken returns a channel that is closed when a commit fails. failure then returns the error.
func (l *recordStore) broken() <-chan struct{} { return l.commits.broken }
func (l *recordStore) failure() error          { return l.commits.failed }

func (f Fence) marshal() []byte {
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, f.Epoch), uint64(f.Horizon))
}

func readFence(cluster *bbolt.Bucket) (Fence, error) {
	switch raw := cluster.Get(fenceName); len(raw) {
	case 0:
		return Fence{}, nil
	case 16:
		return Fence{Epoch: binary.BigEndian.Uint64(raw), Horizon: int64(binary.BigEndian.Uint64(raw[8:]))}, nil
	default:
		return Fence{}, fmt.Errorf("the fence in the file has %d bytes, expected 16", len(raw))
	}
}
