package doctor

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/fsm"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

const (
	// clockReadings is the number of samples taken of each node's clock.
	clockReadings = 3
	// Cluster time follows the leader's clock, so it jumps at a failover. warnSkew is the skew at
	// which the jump becomes noticeable.
	warnSkew = time.Second
	// A txid may be at most five minutes ahead of cluster time (R11). A skew of failSkew uses up
	// much of that margin.
	failSkew = 2 * time.Minute
	// clockJump exceeds any gradual clock adjustment during a doctor run.
	clockJump = 250 * time.Millisecond
)

// nodeInfo is the answer of one node, or its error.
type nodeInfo struct {
	id, address string // as this node knows it
	self        bool
	cluster.PeerInfo
	err error
}

// askNode queries a node several times and returns the fastest response, which gives the most
// accurate reading of its clock.
func (e *checker) askNode(ctx context.Context, address string) (best cluster.PeerInfo, err error) {
	for range clockReadings {
		g, err := cluster.AskPeer(ctx, e.Network, address)
		if err != nil {
			return cluster.PeerInfo{}, err
		}
		if best.RoundTrip == 0 || g.RoundTrip < best.RoundTrip {
			best = g
		}
	}
	return best, nil
}

// describe formats the state that a node reports.
func describe(g cluster.PeerInfo) string {
	role := g.Phase
	switch {
	case g.Leader:
		role = "leader"
	case g.Phase == "empty":
		role = "waiting for the cluster to form"
	}
	s := fmt.Sprintf("%s, term %d, last entry %d", role, g.Term, g.LastIndex)
	if g.DiskLow {
		s += ", its disk is nearly full"
	}
	return s
}

// peers asks all other members at the same time.
func (e *checker) peers(ctx context.Context) {
	others := e.members()
	found := make([]nodeInfo, len(others))
	var meet sync.WaitGroup
	for i, id := range slices.Sorted(maps.Keys(others)) {
		meet.Go(func() {
			m := nodeInfo{id: id, address: others[id]}
			m.PeerInfo, m.err = e.askNode(ctx, m.address)
			found[i] = m
		})
	}
	meet.Wait()
	alone := !slices.ContainsFunc(found, func(m nodeInfo) bool { return m.err == nil })
	for _, m := range found {
		e.checkPeer(m, alone)
	}
	e.nodes = append(e.nodes, found...)
}

// members returns the other nodes' Raft addresses, from the Raft membership if it is known and
// otherwise from the configuration.
func (e *checker) members() map[string]string {
	others := map[string]string{}
	for _, p := range e.Config.Peers {
		others[p.ID] = p.Addr
	}
	for _, m := range e.nodes {
		if len(m.Members) > 0 {
			clear(others)
		}
		for _, member := range m.Members {
			others[member.ID] = member.RaftAddress
		}
	}
	delete(others, e.Config.NodeID)
	return others
}

func (e *checker) checkPeer(m nodeInfo, alone bool) {
	knowsUs := slices.ContainsFunc(m.Members, func(member cluster.Member) bool { return member.ID == e.Config.NodeID })
	switch {
	case m.err != nil && alone && e.fresh:
		e.report("peer", m.id, Warn, "start that node; a new cluster needs all of its initial members", "%s is unreachable (%s)", m.address, cause(m.err))
	case m.err != nil:
		e.report("peer", m.id, Fail, fmt.Sprintf("start that node, and allow TCP connections to %s", m.address), "%s is unreachable (%s)", m.address, cause(m.err))
	case m.ID != m.id:
		e.report("peer", m.id, Fail, "correct --peers, or that node's --raft-addr", "node %s answers at %s", m.ID, m.address)
	case fsm.Level(m.Level) < fsm.Baseline:
		e.report("peer", m.id, Fail, "stop all nodes, upgrade them, and start them again", "runs a release before %s, which cannot run beside this one", cluster.OldestPeer)
	case m.Phase == "removed":
		e.report("peer", m.id, Fail, "remove it from --peers, or add it again with an empty directory", "was removed from the cluster")
	case len(m.Members) > 0 && !knowsUs && e.Config.NodeID != "" && !e.Config.AutoAdmit:
		e.report("peer", m.id, Fail, "add this node: decree cluster add "+e.Config.NodeID+" "+e.Config.AdvertisedRaft()+", or correct --peers",
			"belongs to a cluster in which %s is not a member", e.Config.NodeID)
	default:
		e.report("peer", m.id, OK, "", "%s responded in %s: %s", m.address, short(m.RoundTrip), describe(m.PeerInfo))
	}
}

// cause returns the innermost part of an error message, which is usually the most useful.
func cause(err error) string {
	text := err.Error()
	if i := strings.LastIndex(text, ": "); i >= 0 {
		return text[i+2:]
	}
	return text
}

// clocks compares this machine's clock with those of its peers, and checks that it has not jumped.
func (e *checker) clocks() {
	for _, m := range e.nodes {
		if m.err != nil || m.self {
			continue
		}
		ahead, give := m.Clock.Sub(m.Halfway.Round(0)), m.RoundTrip/2
		r, remedy := rateClock(ahead, give)
		e.report("clock", m.ID, r, remedy, "%s, give or take %s", offset(ahead), short(give))
	}
	e.clockSteady(time.Now())
}

// rateClock rates a peer's clock offset. give is the uncertainty of the measurement.
func rateClock(ahead, give time.Duration) (Result, string) {
	certain := ahead.Abs() - give
	remedy := "synchronise both machines' clocks (chrony, systemd-timesyncd)"
	switch {
	case certain > failSkew:
		return Fail, remedy + "; the leader rejects txids from clients whose clock is five minutes ahead of its own"
	case certain > warnSkew:
		return Warn, remedy + "; otherwise cluster time jumps when the leader changes"
	default:
		return OK, ""
	}
}

func offset(ahead time.Duration) string {
	if ahead < 0 {
		return short(-ahead) + " behind this machine"
	}
	return short(ahead) + " ahead of this machine"
}

// clockSteady checks that the wall clock was not set since doctor began.
func (e *checker) clockSteady(now time.Time) {
	e.compareClocks(now.Round(0).Sub(e.began.Round(0)), now.Sub(e.began))
}

func (e *checker) compareClocks(wall, monotonic time.Duration) {
	if moved := wall - monotonic; moved.Abs() > clockJump {
		e.report("clock", "", Warn, "configure time synchronisation to slew the clock instead of stepping it", "jumped by %s during this check", short(moved))
		return
	}
	e.report("clock", "", OK, "", "steady for %s", short(monotonic))
}

// api checks that all reachable nodes belong to the same cluster and run the same version.
func (e *checker) api(ctx context.Context) {
	e.apis = map[string]string{}
	for _, m := range e.nodes {
		if m.err == nil && m.APIAddress != "" {
			e.apis[m.ID] = m.APIAddress
		}
	}
	if len(e.apis) == 0 {
		return
	}
	c, err := e.Connect(slices.Sorted(maps.Values(e.apis)))
	if err != nil {
		e.report("api", "", Fail, "correct --grpc-advertise of the nodes", "%s", err)
		return
	}
	e.client = c
	var answers []*decreev1.StatusResponse
	for _, id := range slices.Sorted(maps.Keys(e.apis)) {
		ctx, cancel := context.WithTimeout(ctx, callTimeout)
		s, err := c.NodeStatus(ctx, e.apis[id])
		cancel()
		if e.checkAPI(id, s, err, answers) {
			answers = append(answers, s)
			e.cluster = cmp.Or(e.cluster, s.GetCluster())
		}
	}
	e.versions(answers)
}

// checkAPI checks that the expected node is behind a gRPC address.
func (e *checker) checkAPI(id string, s *decreev1.StatusResponse, err error, before []*decreev1.StatusResponse) bool {
	address := e.apis[id]
	switch {
	case err != nil:
		e.report("api", id, Fail, fmt.Sprintf("allow TCP connections to %s, or correct that node's --grpc-advertise", address),
			"%s is unreachable (%s)", address, strings.TrimPrefix(err.Error(), "decree: "))
		return false
	case s.GetNode() != id:
		e.report("api", id, Fail, "correct its --grpc-advertise: followers forward calls there", "node %s answers at %s", s.GetNode(), address)
		return false
	}
	for _, other := range before {
		if a, b := other.GetCluster(), s.GetCluster(); a != "" && b != "" && a != b {
			e.report("api", id, Fail, "the nodes belong to different clusters, which must never be merged; correct --peers",
				"belongs to cluster %s, but %s belongs to cluster %s", b, other.GetNode(), a)
			return false
		}
	}
	if s.GetDiskLow() {
		e.report("api", id, Warn, "free up space on that node's disk", "%s is reachable, but its disk is nearly full", address)
		return true
	}
	e.report("api", id, OK, "", "%s is reachable, in cluster %s", address, s.GetCluster())
	return true
}

// versions compares the nodes' versions with each other and with this binary's.
func (e *checker) versions(answers []*decreev1.StatusResponse) {
	nodes := map[string][]string{}
	for _, s := range answers {
		nodes[s.GetVersion()] = append(nodes[s.GetVersion()], s.GetNode())
	}
	var each []string
	for _, v := range slices.Sorted(maps.Keys(nodes)) {
		each = append(each, fmt.Sprintf("%s runs %s", strings.Join(nodes[v], ", "), v))
	}
	_, same := nodes[e.Version]
	switch {
	case len(answers) == 0:
	case len(nodes) > 1:
		e.report("version", "", Warn, "finish the upgrade", "%s", strings.Join(each, "; "))
	case !same:
		e.report("version", "", Warn, "upgrade or downgrade this binary before you start the node with it", "%s, but this binary is %s", each[0], e.Version)
	default:
		e.report("version", "", OK, "", "all nodes run %s", e.Version)
	}
}
