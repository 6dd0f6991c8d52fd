package cluster_test

// These tests check the workarounds for hashicorp/raft v1.8.0, with its real network transport and real
// stores. If a bug can be reproduced deterministically, a "control" subtest reproduces it without the
// workaround. When a control fails, the library has been fixed and the workaround can be removed.

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/cluster/clustertest"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// rawNode is a hashicorp/raft node without a cluster.Node around it.
type rawNode struct {
	*raft.Raft
	log      *raftboltdb.BoltStore
	fsm      *journal
	failNext atomic.Int64 // number of appends that will fail
}

// StoreLogs fails while failNext is positive.
func (l *rawNode) StoreLogs(ls []*raft.Log) error {
	if l.failNext.Load() > 0 {
		l.failNext.Add(-1)
		return syscall.EIO
	}
	return l.log.StoreLogs(ls)
}

func (l *rawNode) StoreLog(entry *raft.Log) error             { return l.StoreLogs([]*raft.Log{entry}) }
func (l *rawNode) FirstIndex() (uint64, error)                { return l.log.FirstIndex() }
func (l *rawNode) GetLog(index uint64, entry *raft.Log) error { return l.log.GetLog(index, entry) }
func (l *rawNode) DeleteRange(from, to uint64) error          { return l.log.DeleteRange(from, to) }

type rawNodeLog struct{ *rawNode }

func (l rawNodeLog) LastIndex() (uint64, error) { return l.log.LastIndex() }

// startRawNode bootstraps and starts a rawNode with the given voters.
func startRawNode(t *testing.T, network *clustertest.Network, id string, voters []string, o cluster.TransportOptions) *rawNode {
	t.Helper()
	l := &rawNode{fsm: &journal{}}
	transport, wait, err := cluster.NewTransport(network.Host(id), clustertest.Address(id), o)
	if err != nil {
		t.Fatal(err)
	}
	bolt, err := raftboltdb.New(raftboltdb.Options{Path: filepath.Join(t.TempDir(), "raft.db")})
	if err != nil {
		t.Fatal(err)
	}
	l.log = bolt
	conf := raft.DefaultConfig()
	conf.LocalID = raft.ServerID(id)
	conf.HeartbeatTimeout, conf.ElectionTimeout, conf.LeaderLeaseTimeout = 500*time.Millisecond, 500*time.Millisecond, 250*time.Millisecond
	conf.Logger = hclog.NewNullLogger()
	snapshots := raft.NewInmemSnapshotStore()
	var configuration raft.Configuration
	for _, voter := range voters {
		configuration.Servers = append(configuration.Servers, raft.Server{
			ID: raft.ServerID(voter), Address: raft.ServerAddress(clustertest.Address(voter)),
		})
	}
	if err := raft.BootstrapCluster(conf, bolt, bolt, snapshots, transport, configuration); err != nil {
		t.Fatal(err)
	}
	if l.Raft, err = raft.NewRaft(conf, l.fsm, rawNodeLog{l}, bolt, cluster.AdoptingSnapshots(snapshots), transport); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	var receiver sync.WaitGroup
	receiver.Go(func() { cluster.Receive(ctx, transport, l.Raft, rawNodeLog{l}, snapshots) })
	t.Cleanup(func() {
		cancel()
		receiver.Wait()
		transport.(raft.WithClose).Close()
		end := l.Shutdown()
		if t.Failed() { // A node that has deadlocked never finishes its shutdown.
			wait()
			return // it may still write, and would panic if its file were closed
		}
		end.Error()
		wait()
		bolt.Close()
	})
	return l
}

// fakeVoter grants every vote and acknowledges every append. The test can send RPCs through its transport.
func fakeVoter(t *testing.T, network *clustertest.Network, id string) raft.Transport {
	t.Helper()
	transport, wait, err := cluster.NewTransport(network.Host(id), clustertest.Address(id), cluster.TransportOptions{Direct: true})
	if err != nil {
		t.Fatal(err)
	}
	header := raft.RPCHeader{ProtocolVersion: 3, ID: []byte(id), Addr: []byte(clustertest.Address(id))}
	done := make(chan struct{})
	go func() {
		for {
			select {
			case rpc := <-transport.Consumer():
				switch m := rpc.Command.(type) {
				case *raft.RequestPreVoteRequest:
					rpc.Respond(&raft.RequestPreVoteResponse{RPCHeader: header, Term: m.Term, Granted: true}, nil)
				case *raft.RequestVoteRequest:
					rpc.Respond(&raft.RequestVoteResponse{RPCHeader: header, Term: m.Term, Granted: true}, nil)
				case *raft.AppendEntriesRequest:
					rpc.Respond(&raft.AppendEntriesResponse{RPCHeader: header, Term: m.Term, Success: true}, nil)
				default:
					rpc.Respond(nil, errors.New("unexpected RPC"))
				}
			case <-done:
				return
			}
		}
	}()
	t.Cleanup(func() {
		transport.(raft.WithClose).Close()
		close(done)
		wait()
	})
	return transport
}

// strayEntry runs the scenario of upstream #695: a leader receives a heartbeat from its successor, and then a
// proposal. It reports whether the leader logged that entry under its successor's term.
func strayEntry(t *testing.T) (stray bool) {
	synctest.Test(t, func(t *testing.T) {
		network := clustertest.NewNetwork()
		fakeVoter(t, network, "n3")
		next := fakeVoter(t, network, "n2")
		deposed := startRawNode(t, network, "n1", []string{"n1", "n2", "n3"}, cluster.TransportOptions{})
		for leads := range deposed.LeaderCh() {
			if leads {
				break
			}
		}
		if err := deposed.Barrier(time.Minute).Error(); err != nil {
			t.Fatal(err)
		}
		term := deposed.CurrentTerm() + 1
		heartbeat := &raft.AppendEntriesRequest{
			RPCHeader: raft.RPCHeader{ProtocolVersion: 3, ID: []byte("n2"), Addr: []byte(clustertest.Address("n2"))},
			Term:      term,
		}
		var answer raft.AppendEntriesResponse
		if err := next.AppendEntries("n1", raft.ServerAddress(clustertest.Address("n1")), heartbeat, &answer); err != nil {
			t.Fatal(err)
		}
		deposed.Apply([]byte("stray"), time.Minute).Error()

		last, err := deposed.log.LastIndex()
		if err != nil {
			t.Fatal(err)
		}
		for i := uint64(1); i <= last; i++ {
			var entry raft.Log
			if err := deposed.log.GetLog(i, &entry); err != nil {
				t.Fatal(err)
			}
			stray = stray || entry.Term == term
		}
	})
	return stray
}

// Upstream #695 would let a deposed leader act in the next term (R3) and make state machines diverge (R12).
func TestDeposedLeaderLogsNothingUnderTheNextTerm(t *testing.T) {
	for range 10 {
		if strayEntry(t) {
			t.Fatal("a deposed leader logged an entry under the term of the leader after it")
		}
	}
}

// script lets a test act as the leader of one follower.
type script struct {
	t        *testing.T
	follower *rawNode
	leader   raft.Transport
}

// runScript runs a test against one follower. Virtual time does not advance, so no election starts.
func runScript(t *testing.T, o cluster.TransportOptions, test func(s *script)) {
	synctest.Test(t, func(t *testing.T) {
		network := clustertest.NewNetwork()
		leader := fakeVoter(t, network, "n2")
		test(&script{t, startRawNode(t, network, "n1", []string{"n1", "n2"}, o), leader})
	})
}

var (
	scriptHeader = raft.RPCHeader{ProtocolVersion: 3, ID: []byte("n2"), Addr: []byte(clustertest.Address("n2"))}
	scriptTarget = raft.ServerAddress(clustertest.Address("n1"))
)

// entries sends the entries in [from, to] and reports whether the follower accepted them. after is the term
// of the previous entry. Each entry's data is its index.
func (s *script) entries(term, from, to, after, commit uint64) bool {
	s.t.Helper()
	m := &raft.AppendEntriesRequest{RPCHeader: scriptHeader, Term: term, PrevLogEntry: from - 1, PrevLogTerm: after, LeaderCommitIndex: commit}
	for i := from; i <= to; i++ {
		m.Entries = append(m.Entries, &raft.Log{Index: i, Term: term, Data: fmt.Append(nil, i)})
	}
	var answer raft.AppendEntriesResponse
	if err := s.leader.AppendEntries("n1", scriptTarget, m, &answer); err != nil {
		s.t.Fatal(err)
	}
	synctest.Wait()
	return answer.Success
}

// snapshot sends a snapshot of the entries up to index. of is the term of the last one.
func (s *script) snapshot(term, index, of uint64) {
	s.t.Helper()
	var entries []string
	for i := uint64(2); i <= index; i++ {
		entries = append(entries, fmt.Sprint(i))
	}
	state, err := json.Marshal(entries)
	if err != nil {
		s.t.Fatal(err)
	}
	m := &raft.InstallSnapshotRequest{
		RPCHeader: scriptHeader, SnapshotVersion: raft.SnapshotVersionMax, Term: term, LastLogIndex: index, LastLogTerm: of,
		Configuration: raft.EncodeConfiguration(s.follower.GetConfiguration().Configuration()), ConfigurationIndex: 1, Size: int64(len(state)),
	}
	var answer raft.InstallSnapshotResponse
	if err := s.leader.InstallSnapshot("n1", scriptTarget, m, &answer, bytes.NewReader(state)); err != nil || !answer.Success {
		s.t.Fatalf("%+v, %v", answer, err)
	}
	synctest.Wait()
}

// A duplicate snapshot that arrives late must not roll the state machine back. The node would forget
// decisions (R1) until it applied the entries again, and would panic if its log no longer had them.
func TestLateSnapshotDoesNotRollBackState(t *testing.T) {
	run := func(o cluster.TransportOptions) (applied int) {
		runScript(t, o, func(s *script) {
			if !s.entries(10, 2, 20, 1, 20) {
				t.Fatal("the entries were refused")
			}
			s.snapshot(10, 4, 10)
			applied = len(s.follower.fsm.all())
		})
		return applied
	}
	if n := run(cluster.TransportOptions{}); n != 19 {
		t.Errorf("of 19 entries %d are left", n)
	}
	t.Run("control", func(t *testing.T) {
		if n := run(cluster.TransportOptions{Direct: true}); n != 3 {
			t.Error("the library no longer installs a late snapshot")
		}
	})
}

// A follower has uncommitted entries, and installs a snapshot that covers different entries at those indexes.
// If it kept them, it could later send them as leader to a node that would apply them (R12).
func TestInstalledSnapshotDeletesSupersededEntries(t *testing.T) {
	run := func(o cluster.TransportOptions) (deleted bool) {
		runScript(t, o, func(s *script) {
			if !s.entries(10, 2, 6, 1, 4) {
				t.Fatal("the entries were refused")
			}
			s.snapshot(11, 8, 11)
			var entry raft.Log
			deleted = errors.Is(s.follower.log.GetLog(6, &entry), raft.ErrLogNotFound)
			if !s.entries(11, 9, 10, 11, 10) || len(s.follower.fsm.all()) != 9 {
				t.Error("the entries after the snapshot were not applied")
			}
		})
		return deleted
	}
	if !run(cluster.TransportOptions{}) {
		t.Error("the log still has entries that a snapshot supersedes")
	}
	t.Run("control", func(t *testing.T) {
		if run(cluster.TransportOptions{Direct: true}) {
			t.Error("the library now deletes superseded entries itself")
		}
	})
}

// A follower's log starts just after its snapshot, with entries that conflict with the next leader's. It must
// accept that leader's entries, or the cluster could be left without a majority (R10).
func TestFollowerAcceptsEntriesDirectlyAfterSnapshot(t *testing.T) {
	run := func(o cluster.TransportOptions) (taken bool) {
		runScript(t, o, func(s *script) {
			s.snapshot(10, 8, 10)
			if !s.entries(10, 9, 10, 10, 8) {
				t.Fatal("the entries after the snapshot were refused")
			}
			if s.entries(11, 9, 11, 9, 11) {
				t.Error("entries were accepted although their previous term differs from the snapshot's")
			}
			taken = s.entries(11, 9, 11, 10, 11)
			if all := s.follower.fsm.all(); taken && len(all) != 10 {
				t.Errorf("%d entries are applied", len(all))
			}
		})
		return taken
	}
	if !run(cluster.TransportOptions{}) {
		t.Error("the follower rejected the entries after its snapshot")
	}
	t.Run("control", func(t *testing.T) {
		if run(cluster.TransportOptions{Direct: true}) {
			t.Error("the library now accepts the entries after a snapshot itself")
		}
	})
}

// Upstream #612: when some appends fail on a follower under load, the rest of the log must still
// reach it (R10). It runs in real time, because a node that has the defect never shuts down.
func TestFollowerSurvivesAFailedAppend(t *testing.T) {
	tier.From(t, tier.Verify)
	for range tier.Size(3, 3, 5) {
		catchUpAfterFailedAppends(t)
	}
}

func catchUpAfterFailedAppends(t *testing.T) {
	network := clustertest.NewNetwork()
	ids := []string{"n1", "n2", "n3"}
	nodes := make(map[string]*rawNode)
	for _, id := range ids {
		nodes[id] = startRawNode(t, network, id, ids, cluster.TransportOptions{})
	}
	var leader, victim *rawNode
	poll.Until(t, "a leader", func() bool {
		for i, id := range ids {
			if nodes[id].State() == raft.Leader {
				leader, victim = nodes[id], nodes[ids[(i+1)%3]]
			}
		}
		return leader != nil
	})
	var load sync.WaitGroup
	for caller := range 8 {
		load.Go(func() {
			for i := range 40 {
				if caller == 0 && i%10 == 5 {
					victim.failNext.Store(1)
				}
				leader.Apply(fmt.Append(nil, caller, i), time.Minute).Error()
			}
		})
	}
	load.Wait()
	poll.Until(t, "the follower to catch up", func() bool { return victim.LastIndex() >= leader.LastIndex() })
}

// A candidate hears from the leader once more, and then the leader stops. The third node has the longer log, so
// there is no leader until the candidate votes for it.
func TestCandidateVotesAfterItsLeaderHasStopped(t *testing.T) {
	for name, lastContact := range map[string]func(*script){
		"snapshot": func(s *script) { s.snapshot(10, 8, 10) },
		"append during a transfer": func(s *script) {
			if err := s.leader.TimeoutNow("n1", scriptTarget, &raft.TimeoutNowRequest{RPCHeader: scriptHeader}, new(raft.TimeoutNowResponse)); err != nil {
				s.t.Fatal(err)
			}
			s.entries(10, 5, 8, 10, 8)
		},
	} {
		t.Run(name, func(t *testing.T) {
			if !candidateVotes(t, cluster.TransportOptions{}, lastContact) {
				t.Error("the candidate refused its vote")
			}
			t.Run("control", func(t *testing.T) {
				if candidateVotes(t, cluster.TransportOptions{Direct: true}, lastContact) {
					t.Error("the candidate voted without the workaround")
				}
			})
		})
	}
}

// candidateVotes reports whether the candidate n1 grants n3 its pre-vote and vote, long after its last contact with n2.
func candidateVotes(t *testing.T, o cluster.TransportOptions, lastContact func(*script)) (granted bool) {
	synctest.Test(t, func(t *testing.T) {
		network := clustertest.NewNetwork()
		// Nothing listens at the addresses of n2 and n3, so n1 never wins an election.
		peers := fakeVoter(t, network, "sender")
		s := &script{t, startRawNode(t, network, "n1", []string{"n1", "n2", "n3"}, o), peers}
		s.entries(10, 2, 4, 1, 4)
		poll.Until(t, "n1 is a candidate", func() bool { return s.follower.State() == raft.Candidate })
		synctest.Wait()
		lastContact(s)
		time.Sleep(10 * time.Second)

		n3 := raft.RPCHeader{ProtocolVersion: 3, ID: []byte("n3"), Addr: []byte(clustertest.Address("n3"))}
		var preVote raft.RequestPreVoteResponse
		var vote raft.RequestVoteResponse
		if err := errors.Join(
			peers.(raft.WithPreVote).RequestPreVote("n1", scriptTarget, &raft.RequestPreVoteRequest{RPCHeader: n3, Term: 11, LastLogIndex: 9, LastLogTerm: 10}, &preVote),
			peers.RequestVote("n1", scriptTarget, &raft.RequestVoteRequest{RPCHeader: n3, Term: 11, LastLogIndex: 9, LastLogTerm: 10}, &vote),
		); err != nil {
			t.Fatal(err)
		}
		granted = preVote.Granted && vote.Granted
	})
	return granted
}
