package participants

import (
	"context"

	"github.com/decree-tx/decree/fsm/txn"
)

// MarkerReader is implemented by participants that keep a marker row for every commit, and can therefore show
// which commits the log has forgotten. Their driver sets [Traits.Markers]. It is safe for concurrent use.
type MarkerReader interface {
	// Markers returns one page of the rows of finished branches, newest txid first. It changes nothing.
	Markers(ctx context.Context, q MarkerQuery) (MarkerPage, error)
	// RaiseFence durably stores b.Epoch for b.Cluster, after which no earlier leader can begin a branch. It
	// returns ErrStaleEpoch if a later epoch is stored.
	RaiseFence(ctx context.Context, b Branch) error
}

// MarkerQuery selects the rows of a cluster whose txids have a time from From to Until, inclusive.
type MarkerQuery struct {
	Cluster     string
	From, Until txn.Time
	Aborts      bool   // include the tombstones
	Limit       int    // the most rows on a page
	Cursor      string // the previous page's Next, or ""
}

// MarkerPage is the result of a [MarkerQuery].
type MarkerPage struct {
	Rows []Marker
	Next string // "" on the last page
	// Retained is read after the rows. Those of earlier txids may have been deleted.
	Retained txn.Time
	Epoch    uint64 // of the cluster's fence, or 0 if it has none
}

// Marker is the record of one branch.
type Marker struct {
	TxID   txn.TxID
	Number int
	// Status is StatusCommitted or StatusAborted. It is StatusUnknown if the row only shows that the branch
	// was prepared; the participant's [CommitChecker] may then know more.
	Status Status
}
