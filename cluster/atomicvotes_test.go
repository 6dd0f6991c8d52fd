package cluster

import (
	"io"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/decree-tx/decree/cluster/internal/storage"
)

// crashingStore accepts a number of term and vote writes, and silently drops the rest.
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

// n1 voted for n2 in an earlier term, and has since received entries that n2 lacks. It crashes at each point
// of voting for n3. It must not vote for n2 afterwards, because n2 would lead without those entries.
func TestCrashWhileVotingGrantsNoStaleVote(t *testing.T) {
	for name, c := range map[string]struct {
		wrap  func(stores) stores
		votes int // votes for n2, summed over all crash points
	}{
		"library": {func(s stores) stores { return s }, 1},
		"ours":    {func(s stores) stores { return &atomicVotes{stores: s} }, 0},
	} {
		t.Run(name, func(t *testing.T) {
			votes := 0
			for writes := range 4 { // one write for the current term and two for the vote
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

// requestVote starts a node and asks for its vote in term 7, for a candidate whose log ends at last.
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
