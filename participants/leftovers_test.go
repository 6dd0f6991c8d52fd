package participants

import (
	"slices"
	"testing"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
)

func TestLeftoversAreReportedByCluster(t *testing.T) {
	began := time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
	left := func(cluster string, after time.Duration, rollback string) Leftover {
		id := txn.TxID{6: 0x70, 8: 0x80}
		ms := uint64(began.Add(after).UnixMilli())
		for i := range 6 {
			id[i] = byte(ms >> (40 - 8*i)) // big-endian
		}
		return Leftover{Cluster: cluster, TxID: id, Number: 1, Rollback: rollback}
	}
	all := []Leftover{left("b", 0, "END 1"), left("a", time.Minute, "END 3"), left("a", 0, "END 2")}
	for i := range 2 * maxLeftoversShown {
		all = append(all, left("c", time.Duration(i)*time.Second, "END"))
	}
	const told = " They may belong to committed transactions, which restoring that cluster's backup finishes. Only if that cluster is permanently gone and they committed nowhere else, roll them back, oldest first: "
	want := []string{
		"another cluster, a, holds locks here with prepared branches (count 2, oldest 1h0m0s)." + told + "END 2; END 3;",
		"another cluster, b, holds locks here with prepared branches (count 1, oldest 1h0m0s)." + told + "END 1;",
		"another cluster, c, holds locks here with prepared branches (count 10, oldest 1h0m0s)." + told + "END; END; END; END; END;",
	}
	if got := WarnOfLeftovers(all, began.Add(time.Hour)); !slices.Equal(got, want) {
		t.Errorf("got %q", got)
	}
	if got := WarnOfLeftovers(nil, began); got != nil {
		t.Errorf("of nothing: %q", got)
	}
}
