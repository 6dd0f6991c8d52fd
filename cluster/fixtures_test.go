//test:race

package cluster_test

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/cluster/clustertest"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// journal is a state machine that records every command in order. Its response is the number of commands so
// far.
type journal struct {
	mu      sync.Mutex
	entries []string
}

func (j *journal) Apply(l *raft.Log) any { return j.ApplyBatch([]*raft.Log{l})[0] }

func (j *journal) ApplyBatch(ls []*raft.Log) []any {
	j.mu.Lock()
	defer j.mu.Unlock()
	answers := make([]any, len(ls))
	for i, l := range ls {
		if l.Type == raft.LogCommand {
			j.entries = append(j.entries, string(l.Data))
			answers[i] = len(j.entries)
		}
	}
	return answers
}

func (j *journal) all() []string {
	j.mu.Lock()
	defer j.mu.Unlock()
	return slices.Clone(j.entries)
}

func (j *journal) has(entry string) bool { return slices.Contains(j.all(), entry) }

func (j *journal) Snapshot() (raft.FSMSnapshot, error) { return journalSnapshot(j.all()), nil }

func (j *journal) Restore(r io.ReadCloser) error {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.entries = nil
	return json.NewDecoder(r).Decode(&j.entries)
}

type journalSnapshot []string

func (f journalSnapshot) Persist(sink raft.SnapshotSink) error {
	raw, err := json.Marshal([]string(f))
	if err != nil {
		return err
	}
	if _, err := io.Copy(sink, bytes.NewReader(raw)); err != nil {
		return err
	}
	return sink.Close()
}

func (journalSnapshot) Release() {}

// journals are the state machines of a cluster, by node.
type journals struct {
	mu sync.Mutex
	by map[string]*journal
}

func (js *journals) make(id string) raft.FSM {
	js.mu.Lock()
	defer js.mu.Unlock()
	if js.by == nil {
		js.by = make(map[string]*journal)
	}
	js.by[id] = &journal{}
	return js.by[id]
}

func (js *journals) of(id string) *journal {
	js.mu.Lock()
	defer js.mu.Unlock()
	return js.by[id]
}

// logStore is the log store for the current test, set by onBothLogStores. These tests do not run in parallel.
var logStore = cluster.BoltDB

// threeNodes starts a three-node cluster and returns it with its state machines.
func threeNodes(t *testing.T) (*clustertest.Cluster, *journals) {
	t.Helper()
	js := new(journals)
	return clustertest.New(t, clustertest.Options{LogStore: logStore, FSM: js.make}), js
}

// onBothLogStores runs a test with the default log store, and from the tier verify on with the other one too.
func onBothLogStores(t *testing.T, test func(t *testing.T)) {
	t.Helper()
	stores := []cluster.LogStore{cluster.BoltDB}
	if tier.Current() >= tier.Verify {
		stores = append(stores, cluster.WAL)
	}
	defer func(before cluster.LogStore) { logStore = before }(logStore)
	for _, logStore = range stores {
		t.Run(string(logStore), test)
	}
}

// inVirtualTime runs a test with each log store in virtual time, so that machine load does not affect it.
func inVirtualTime(t *testing.T, test func(t *testing.T)) {
	t.Helper()
	onBothLogStores(t, func(t *testing.T) { synctest.Test(t, test) })
}

// logPath returns the path of the log in a node's directory.
func logPath(dir string) string {
	if logStore == cluster.WAL {
		return filepath.Join(dir, "wal")
	}
	return filepath.Join(dir, "raft.db")
}

// within returns a context with a timeout.
func within(t *testing.T, d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), d)
	t.Cleanup(cancel)
	return ctx
}

// follower returns an initial member that is not the leader.
func follower(c *clustertest.Cluster) string {
	leader := c.WaitLeader().Status().ID
	i := slices.IndexFunc(c.IDs(), func(id string) bool { return id != leader })
	return c.IDs()[i]
}

// others returns the initial members except id.
func others(c *clustertest.Cluster, id string) []string {
	return slices.DeleteFunc(c.IDs(), func(other string) bool { return other == id })
}

// voters returns the sorted ids of the voters that a node knows.
func voters(n *cluster.Node) []string {
	var ids []string
	for _, m := range n.Status().Members {
		if m.Voter {
			ids = append(ids, m.ID)
		}
	}
	slices.Sort(ids)
	return ids
}
