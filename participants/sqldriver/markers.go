package sqldriver

import (
	"cmp"
	"strings"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/marker"
)

// MarkerArgs returns the arguments of the Newest statement in package marker.
func MarkerArgs(q participants.MarkerQuery) []any {
	third := marker.Prepared
	if q.Aborts {
		third = marker.Aborted
	}
	return []any{marker.Horizon(q.Cluster, q.From), cmp.Or(q.Cursor, marker.Horizon(q.Cluster, q.Until+1)), third, int64(q.Limit)}
}

// MarkerPage converts the n rows that this statement has returned. It skips those that do not name a branch.
func MarkerPage(q participants.MarkerQuery, n int, row func(i int) (key, state string)) (page participants.MarkerPage) {
	for i := range n {
		key, state := row(i)
		if i+1 == q.Limit {
			page.Next = key
		}
		name, ok := marker.ParseGID(strings.TrimSuffix(key, marker.NoteSuffix))
		if !ok {
			continue
		}
		found := participants.Marker{TxID: name.TxID, Number: name.Number}
		switch state {
		case marker.Prepared:
			found.Status = participants.StatusCommitted
		case marker.Aborted:
			found.Status = participants.StatusAborted
		}
		page.Rows = append(page.Rows, found)
	}
	return page
}
