package fsm

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/decree-tx/decree/fsm/fsmpb"
	"github.com/decree-tx/decree/fsm/internal/history"
	"github.com/decree-tx/decree/fsm/txn"
)

// expiry orders finished transactions by the later of their txid timestamp and their finish time.
// The finish time alone is not enough. A txid may be up to txn.MaxSkew ahead of cluster time, and
// would then delay the collection of every transaction that finished after it.
type expiry struct {
	at    txn.Time
	index uint64 // the index of the entry that finished the transaction
	id    txn.TxID
	keyed bool
	ended txn.Time
}

func expiryOf(t *txn.Transaction) expiry {
	return expiry{at: max(t.Finished.At, t.ID.Time()), index: t.Finished.Index, id: t.ID, keyed: t.Key() != "" || t.Recovered, ended: t.Finished.At}
}

func (a expiry) before(b expiry) bool {
	if c := cmp.Or(cmp.Compare(a.at, b.at), cmp.Compare(a.index, b.index)); c != 0 {
		return c < 0
	}
	return a.id.Before(b.id)
}

// expires reports whether t is subject to retention, and so will eventually be forgotten.
func expires(t *txn.Transaction) bool {
	return t.State.Finished() && !t.Troubled()
}

// collect applies a Collect, and returns how many transactions it removed from memory.
func (s *state) collect(c Collect) (n int) {
	if c.Retention > 0 && !s.cluster.Halted {
		// A forgotten txid must be before the horizon, or it could run again (rule R11).
		before := min(s.stored.retentionBegins(s.cluster.Now, c.Retention), s.cluster.Horizon)
		s.cluster.Forgotten = max(s.cluster.Forgotten, before)
		s.stored.forget(s.cluster.Forgotten)
	}
	for ; n < c.Limit; n++ {
		oldest, ok := s.retention.Min()
		if !ok || oldest.at >= s.cluster.Expired() {
			break
		}
		s.remove(oldest)
	}
	return n
}

// remove takes a finished transaction out of memory.
func (s *state) remove(e expiry) {
	s.retention.Delete(e)
	s.transactions.finished.Delete(item{id: e.id})
	if e.keyed {
		s.keyed.Delete(e.id)
	}
}

// evict takes the finished transaction with an id out of memory, and reports whether there was one.
func (s *state) evict(id txn.TxID) bool {
	found, ok := s.transactions.finished.Get(item{id: id})
	if ok {
		s.remove(expiryOf(found.transaction()))
	}
	return ok
}

// storedSummary is the replicated summary of the transactions on disk. Its size is bounded, however
// many there are.
type storedSummary struct {
	index uint64 // the index of the last entry that stored a transaction
	// checksums identify the exact set of stored records. They are nil at the levels that have none.
	checksums *history.Checksums
	// finished counts the stored transactions by finish time, oldest first. Recent periods are a
	// second long, and older ones are merged. Only statistics and the leader's choice of the
	// horizon depend on it.
	finished []period
	total    uint64 // the sum of the counts in finished
	// gaps are the steps that cluster time took when a leader opened its epoch, oldest first. They
	// come from that leader's wall clock, which may be hours ahead, so they do not count towards
	// the retention. Within an epoch, cluster time follows a monotonic clock.
	gaps []period
	// lastExpired is the latest value of Forgotten that expired a stored transaction. It is not
	// saved in snapshots, because it only determines when the node should take one.
	lastExpired txn.Time
}

type period struct {
	first, last txn.Time
	count       uint64
}

const (
	// mergeShare lets two periods merge if together they hold at most this fraction of the
	// transactions after them. That bounds the error of an estimate, and leaves fewer than
	// 2 * mergeShare * ln(transactions) periods, which is less than maxPeriods.
	mergeShare = 32
	maxPeriods = 3000
	// maxGaps bounds the gaps. Merging the oldest keeps some transactions a little longer.
	maxGaps = 256
)

func (s storedSummary) clone() storedSummary {
	s.finished, s.gaps, s.checksums = slices.Clone(s.finished), slices.Clone(s.gaps), s.checksums.Clone()
	return s
}

// add counts a transaction that ended at a time.
func (s *storedSummary) add(ended txn.Time) {
	s.total++
	if p := s.periodOf(ended); p != nil {
		p.count++
		return
	}
	if n := len(s.finished); n > 0 && ended.Sub(s.finished[n-1].first) < time.Second {
		p := &s.finished[n-1]
		p.last, p.count = ended, p.count+1
		return
	}
	if len(s.finished) >= maxPeriods {
		s.mergePeriods()
	}
	s.finished = append(s.finished, period{first: ended, last: ended, count: 1})
}

// remove stops counting a transaction that has returned to memory, where it hides its record. It is counted again when
// it is stored again.
func (s *storedSummary) remove(ended txn.Time) {
	if p := s.periodOf(ended); p != nil && p.count > 0 {
		p.count--
		s.total--
	}
}

// periodOf returns the first period that ends at or after a time, or nil.
func (s *storedSummary) periodOf(t txn.Time) *period {
	if n := len(s.finished); n == 0 || s.finished[n-1].last < t {
		return nil
	}
	i, _ := slices.BinarySearchFunc(s.finished, t, func(p period, t txn.Time) int { return cmp.Compare(p.last, t) })
	return &s.finished[i]
}

func (s *storedSummary) mergePeriods() {
	var later uint64 // transactions after the period at to
	to := len(s.finished) - 1
	for from := to - 1; from >= 0; from-- {
		p, into := s.finished[from], &s.finished[to]
		if p.count+into.count <= later/mergeShare {
			into.first, into.count = p.first, into.count+p.count
			continue
		}
		later += into.count
		to--
		s.finished[to] = p
	}
	s.finished = slices.Delete(s.finished, 0, to)
}

// since estimates how many transactions ended at or after a time, and when the first of them did.
func (s *storedSummary) since(t txn.Time) (n int, first txn.Time) {
	count := s.total
	for _, p := range s.finished {
		switch {
		case p.last < t:
			count -= p.count
		case p.first >= t:
			return int(count), p.first
		default:
			return int(count) - int(float64(p.count)*float64(t-p.first)/float64(p.last-p.first)), t
		}
	}
	return 0, 0
}

// addGap notes that cluster time has jumped.
func (s *storedSummary) addGap(from, to txn.Time) {
	if to <= from {
		return
	}
	if len(s.gaps) == maxGaps {
		s.gaps[1].first -= s.gaps[0].last - s.gaps[0].first
		s.gaps = slices.Delete(s.gaps, 0, 1)
	}
	s.gaps = append(s.gaps, period{first: from, last: to})
}

// retentionBegins returns the start of the retention window that ends at now. Gaps do not count
// towards the window's length.
func (s *storedSummary) retentionBegins(now txn.Time, retention time.Duration) txn.Time {
	begins := now.Add(-retention)
	for _, gap := range slices.Backward(s.gaps) {
		if gap.last <= begins || begins < 0 {
			break
		}
		begins -= gap.last - gap.first
	}
	return begins
}

// forget drops the checksums, periods and gaps that lie entirely before t.
func (s *storedSummary) forget(t txn.Time) {
	if s.checksums.Forget(t) || len(s.finished) > 0 && s.finished[0].first < t {
		s.lastExpired = t
	}
	for len(s.finished) > 0 && s.finished[0].last < t {
		s.total -= s.finished[0].count
		s.finished = s.finished[1:]
	}
	s.gaps = slices.DeleteFunc(s.gaps, func(gap period) bool { return gap.last <= t })
}

func (s *storedSummary) proto() *fsmpb.History {
	convert := func(periods []period) (pb []*fsmpb.Period) {
		for _, p := range periods {
			pb = append(pb, &fsmpb.Period{First: int64(p.first), Last: int64(p.last), Count: p.count})
		}
		return pb
	}
	return &fsmpb.History{Finished: convert(s.finished), Gaps: convert(s.gaps)}
}

func (s *state) restoreSummary(pb *fsmpb.History) (err error) {
	if !s.level.hasHistory() {
		return fmt.Errorf("the snapshot is at level %d, which has no history", s.level)
	}
	if err := known(pb); err != nil {
		return err
	}
	if s.stored.finished, err = periodsFromProto(pb.Finished, maxPeriods); err != nil {
		return err
	}
	s.stored.total = 0
	for _, p := range s.stored.finished {
		s.stored.total += p.count
	}
	s.stored.gaps, err = periodsFromProto(pb.Gaps, maxGaps)
	return err
}

func periodsFromProto(pbs []*fsmpb.Period, most int) (periods []period, _ error) {
	if len(pbs) > most {
		return nil, fmt.Errorf("%d periods exceed the limit of %d", len(pbs), most)
	}
	for _, pb := range pbs {
		if err := known(pb); err != nil {
			return nil, err
		}
		if pb.First < 0 || pb.Last < pb.First || txn.Time(pb.Last) > maxTime {
			return nil, fmt.Errorf("invalid period from %d to %d", pb.First, pb.Last)
		}
		periods = append(periods, period{first: txn.Time(pb.First), last: txn.Time(pb.Last), count: pb.Count})
	}
	return periods, nil
}
