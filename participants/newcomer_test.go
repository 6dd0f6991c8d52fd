package participants

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/fsm/group"
	"github.com/decree-tx/decree/fsm/txn"
)

// markerTables has each cluster's committed txids. Reading a nil list fails.
type markerTables map[string][]txn.TxID

func (m markerTables) Clusters(context.Context) ([]string, error) {
	return slices.Sorted(maps.Keys(m)), nil
}

func (m markerTables) Markers(_ context.Context, q MarkerQuery) (page MarkerPage, err error) {
	if m[q.Cluster] == nil {
		return page, errors.New("the connection broke")
	}
	for _, id := range m[q.Cluster] {
		if id.Time() >= q.From && id.Time() <= q.Until {
			page.Rows = append(page.Rows, Marker{TxID: id, Number: 1, Status: StatusCommitted})
		}
	}
	return page, nil
}

func TestNewcomerFindsTheClustersWhoseKeysCouldRunAgain(t *testing.T) {
	now := txn.Time(time.Date(2026, 3, 1, 0, 0, 0, 0, time.UTC).UnixNano())
	commits := func(age time.Duration, g group.Group) (ids []txn.TxID) {
		for i := range 50 {
			if id := txn.KeyedID(txn.Owner{}, fmt.Sprint("order-", i), now.Add(-age)); g.Takes(id) {
				ids = append(ids, id)
			}
		}
		return ids
	}
	all, first, second := group.Group{}, group.Group{Number: 1, Of: 2}, group.Group{Number: 2, Of: 2}
	recent, trial, temporary := commits(time.Hour, all), Trial.NewClusterID(), Temporary.NewClusterID()
	for name, c := range map[string]struct {
		newcomer Newcomer
		tables   markerTables
		want     string // the clusters that are found
	}{
		"two earlier clusters":          {Newcomer{}, markerTables{"a": recent, "b": recent}, "a b"},
		"expired keys":                  {Newcomer{}, markerTables{"a": commits(25*time.Hour, all)}, ""},
		"a clock that was ahead":        {Newcomer{}, markerTables{"a": commits(-48*time.Hour, all)}, "a"},
		"the same registration":         {Newcomer{Registered: "db"}, markerTables{"a": recent}, ""},
		"a name that moves there":       {Newcomer{Registered: "another"}, markerTables{"a": recent}, "a"},
		"a database in use":             {Newcomer{Cluster: "b"}, markerTables{"a": recent, "b": recent}, ""},
		"only a fence of its own":       {Newcomer{Cluster: "b"}, markerTables{"a": recent, "b": {}}, "a"},
		"another group":                 {Newcomer{Group: first}, markerTables{"a": commits(time.Hour, second)}, ""},
		"the same group":                {Newcomer{Group: first}, markerTables{"a": commits(time.Hour, first)}, "a"},
		"a group after a whole cluster": {Newcomer{Group: first}, markerTables{"a": recent}, "a"},
		"a server after temporary runs": {Newcomer{}, markerTables{trial: recent, temporary: recent}, ""},
		"a trial after temporary runs":  {Newcomer{Cluster: Trial.NewClusterID()}, markerTables{trial: recent, temporary: recent}, trial},
		"a test after any cluster":      {Newcomer{Cluster: Temporary.NewClusterID()}, markerTables{trial: recent, temporary: recent, "a": recent}, "a"},
	} {
		c.newcomer.Now, c.newcomer.Retention = now, 24*time.Hour
		found, err := c.newcomer.Findings(t.Context(), "db", c.tables)
		var clusters []string
		for _, f := range found {
			clusters = append(clusters, strings.TrimPrefix(f.Name, OtherCluster+":"))
		}
		if got := strings.Join(clusters, " "); err != nil || got != c.want {
			t.Errorf("%s: found %q and %v, want %q", name, got, err, c.want)
		}
	}
	if _, err := new(Newcomer).Findings(t.Context(), "db", markerTables{"a": nil}); err == nil {
		t.Error("rows that cannot be read passed the check")
	}
}
