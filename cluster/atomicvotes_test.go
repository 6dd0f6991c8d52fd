package cluster

import (
	"io"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/decree-tx/decree/cluster/internal/storage"
)

// crashingStore is a store that takes so many writes of term and vote, and loses the others.
type crashingStore struct {
	*raft.InmemStore
	writes int
}

func (d *crashingStore) alive() bool { d.writes--; return d.writes >= 0 }

func (d *crashingStore) Set(key, value []byte) error {
	if !d.alive() {
		return nil
	}
	return d.InmemStore.Set(key, value)
}

func (d *crashingStore) SetUint64(key []byte, value uint64) error {
	if !d.alive() {
		return nil
	}
	return d.InmemStore.SetUint64(key, value)
}

// A node has entries that n2 lacks, and voted for n2 before they came. Wherever it crashes
// while it votes for n3, it does not vote for n2 after that: n2 would lead without them.
func TestCrashWhileVotingGrantsNoStaleVote(t *testing.T) {
	for name, c := range map[string]struct {
		wrap  func(stores) stores
		votes int // for n2, over all crashes
	}{
		"library": {func(s stores) stores { return s }, 1},
		"ours":    {func(s stores) stores { return &atomicVotes{stores: s} }, 0},
	} {
		t.Run(name, func(t *testing.T) {
			votes := 0
			for writes := range 4 { // the current term, and the vote's two
				disk := &crashingStore{raft.NewInmemStore(), 1 << 30}
				must(t, disk.SetUint64(storage.KeyCurrentTerm, 6), disk.SetUint64(storage.KeyLastVoteTerm, 5), disk.Set(storage.KeyLastVoteCand, []byte("n2")),
					disk.StoreLog(&raft.Log{Index: 1, Term: 1, Type: raft.LogConfiguration, Data: raft.EncodeConfiguration(
						raft.Configuration{Servers: []raft.Server{{ID: "n1", Address: "n1"}, {ID: "n2", Address: "n2"}, {ID: "n3", Address: "n3"}}})}),
					disk.StoreLog(&raft.Log{Index: 2, Term: 6, Type: raft.LogNoop}))
				disk.writes = writes
				requestVote(t, c.wrap(disk), "n3", 2)
				disk.writes = 1 << 30
				if requestVote(t, c.wrap(disk), "n2", 1) {
					votes++
				}
			}
			if votes != c.votes {
				t.Errorf("%d votes for n2, want %d", votes, c.votes)
			}
		})
	}
}

// requestVote runs a node for as long as it is asked for its vote in term 7, by a candidate
// whose log ends at an index.
func requestVote(t *testing.T, disk stores, candidate string, last uint64) bool {
	t.Helper()
	_, mine := raft.NewInmemTransport("n1")
	_, theirs := raft.NewInmemTransport(raft.ServerAddress(candidate))
	theirs.Connect("n1", mine)
	conf := raft.DefaultConfig()
	conf.LocalID, conf.Logger = "n1", hclog.New(&hclog.LoggerOptions{Output: io.Discard})
	conf.HeartbeatTimeout, conf.ElectionTimeout = time.Hour, time.Hour
	r, err := raft.NewRaft(conf, noopFSM{}, disk, disk, raft.NewInmemSnapshotStore(), mine)
	must(t, err)
	var answer raft.RequestVoteResponse
	must(t, theirs.RequestVote("n1", "n1", &raft.RequestVoteRequest{
		RPCHeader: raft.RPCHeader{ProtocolVersion: 3, ID: []byte(candidate), Addr: []byte(candidate)},
		Term:      7, LastLogIndex: last, LastLogTerm: 5 + last/2,
	}, &answer), r.Shutdown().Error())
	return answer.Granted
}
