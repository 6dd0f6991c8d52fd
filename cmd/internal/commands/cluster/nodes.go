package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/transport"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
	"github.com/decree-tx/decree/transport/troubles"
)

// nodeView is the cluster as the node behind one endpoint sees it.
type nodeView struct {
	endpoint string
	status   *decreev1.StatusResponse
	live     *decreev1.View // nil unless the live view was requested
	err      error
}

var errNoLeader = errors.New("no leader is known")

const (
	// A node under load always lags by a few milliseconds, which still counts as caught up.
	caughtUpWithin = 500 * time.Millisecond
	caughtUpPoll   = 50 * time.Millisecond
)

func clusterStatusCommand(env *cli.Env) *cobra.Command {
	var quiet, watch bool
	var interval time.Duration
	cmd := &cobra.Command{
		Use:        "status",
		SuggestFor: []string{"list", "ls", "show"},
		Short:      "show the status of each node and the current leader",
		Long: `Queries every endpoint. The exit code is 6 if none of them knows a leader. A node is shown as
"catching up" while it is more than half a second behind the leader. Do not stop another node
until it has caught up.

With --watch, the command runs until interrupted. On a terminal it redraws the decision rate,
each node's lag and each participant's backlog. Otherwise it prints one line, or one object
with -o json, per interval.`,
		Example: "  decree cluster status\n  decree cluster status --watch\n  decree cluster status --watch --interval 10s >> status.log",
		Args:    cobra.NoArgs,
	}
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if watch {
			return env.WithClientNoTimeout(func(ctx context.Context, c *client.Client, _ []string) error {
				return watchCluster(ctx, env, c, interval)
			})(cmd, args)
		}
		return env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
			return clusterStatus(ctx, env, c, quiet)
		})(cmd, args)
	}
	cmd.Flags().BoolVarP(&quiet, "quiet", "q", false, "print only the leader's ID")
	cmd.Flags().BoolVarP(&watch, "watch", "w", false, "keep refreshing until interrupted")
	cmd.Flags().DurationVar(&interval, "interval", defaultWatchInterval, "refresh `interval` for --watch")
	cmd.MarkFlagsMutuallyExclusive("quiet", "watch")
	return cmd
}

func clusterStatus(ctx context.Context, env *cli.Env, c *client.Client, quiet bool) error {
	views := askAll(ctx, env, c)
	best := bestView(views)
	if !quiet && best.GetLeader() != "" {
		askAgain(ctx, c, best, views)
	}
	switch {
	case env.Out.IsJSON():
		if err := statusJSON(env, best, views); err != nil {
			return err
		}
	case quiet && best.GetLeader() != "":
		env.Out.Linef("%s", best.GetLeader())
	case !quiet:
		statusTables(env, best, views)
	}
	if best.GetLeader() == "" {
		return noLeader(views)
	}
	return nil
}

// askAll queries all endpoints concurrently, so that one that hangs does not hide the others.
func askAll(ctx context.Context, env *cli.Env, c *client.Client) []nodeView {
	views := make([]nodeView, len(env.Conn.Endpoints))
	var asked sync.WaitGroup
	for i, endpoint := range env.Conn.Endpoints {
		asked.Go(func() {
			status, err := c.NodeStatus(ctx, endpoint)
			views[i] = nodeView{endpoint: endpoint, status: status, err: err}
		})
	}
	asked.Wait()
	return views
}

// askAgain polls the nodes that are behind best until they catch up or caughtUpWithin has passed.
func askAgain(ctx context.Context, c *client.Client, best *decreev1.StatusResponse, views []nodeView) {
	ctx, cancel := context.WithTimeout(ctx, caughtUpWithin)
	defer cancel()
	var asked sync.WaitGroup
	for i := range views {
		v := &views[i]
		asked.Go(func() {
			for behind(best, *v) > 0 {
				if !async.Sleep(ctx, caughtUpPoll) {
					return
				}
				if status, err := c.NodeStatus(ctx, v.endpoint); err == nil {
					v.status = status
				}
			}
		})
	}
	asked.Wait()
}

// behind returns the number of entries that best has applied and v has not.
func behind(best *decreev1.StatusResponse, v nodeView) uint64 {
	if v.err != nil {
		return 0
	}
	return max(best.GetAppliedIndex(), v.status.GetAppliedIndex()) - v.status.GetAppliedIndex()
}

// bestView returns the most authoritative status, or nil if no node responded. It prefers the
// latest epoch, then a node that claims to be the leader, then the highest applied index.
func bestView(views []nodeView) *decreev1.StatusResponse {
	var best *decreev1.StatusResponse
	rank := func(s *decreev1.StatusResponse) (epoch uint64, leads bool, applied uint64) {
		return s.GetEpoch(), s.GetLeader() != "" && s.GetLeader() == s.GetNode(), s.GetAppliedIndex()
	}
	for _, v := range views {
		if v.err != nil {
			continue
		}
		epoch, leads, applied := rank(v.status)
		bestEpoch, bestLeads, bestApplied := rank(best)
		switch {
		case best == nil,
			epoch > bestEpoch,
			epoch == bestEpoch && leads && !bestLeads,
			epoch == bestEpoch && leads == bestLeads && applied > bestApplied:
			best = v.status
		}
	}
	return best
}

// noLeader returns the error for a cluster without a leader. If no endpoint responded, it contains
// the error of each one.
func noLeader(views []nodeView) error {
	for _, v := range views {
		if v.err == nil {
			return cli.AlreadyShown(errors.Join(errNoLeader, client.ErrUnavailable))
		}
	}
	return noneAnswered(views)
}

func statusTables(env *cli.Env, best *decreev1.StatusResponse, views []nodeView) {
	if best == nil {
		return
	}
	leader := best.GetLeader()
	if leader == "" {
		leader = "none"
	}
	halted := ""
	if best.GetLostLog().GetHalted() {
		halted = "its log has lost commits; see decree status"
	}
	env.Out.Fields(
		"cluster", best.GetCluster(),
		"halted", halted,
		"group", groupLine(best.GetGroup()),
		"leader", leader,
		"epoch", strconv.FormatUint(best.GetEpoch(), 10),
		"transactions", strconv.FormatUint(best.GetUnfinished(), 10)+" unfinished, "+
			strconv.FormatUint(best.GetRetained(), 10)+" known, "+
			strconv.FormatUint(best.GetDamaged(), 10)+" damaged",
		"horizon", cli.FormatTime(cli.AsTime(best.GetHorizon())),
	)
	env.Out.Linef("")
	env.Out.Table([]string{"NODE", "ROLE", "RAFT ADDRESS", "ENDPOINT", "APPLIED", "ENTRIES", "DISK FREE", "VERSION", "ERROR"}, nodeRows(best, views))
}

// nodeRows returns a row for each member and for each endpoint that did not identify itself.
func nodeRows(best *decreev1.StatusResponse, views []nodeView) [][]string {
	byNode := map[string]nodeView{}
	for _, v := range views {
		if v.err == nil {
			byNode[v.status.GetNode()] = v
		}
	}
	var rows [][]string
	members := slices.SortedFunc(slices.Values(best.GetNodes()), func(a, b *decreev1.Node) int {
		return strings.Compare(a.GetId(), b.GetId())
	})
	for _, n := range members {
		v, answered := byNode[n.GetId()]
		delete(byNode, n.GetId())
		row := []string{n.GetId(), cli.NodeRole(n), n.GetRaftAddress()}
		if answered {
			if behind(best, v) > 0 {
				row[1] = cli.RoleCatchingUp
			}
			row = append(row, answeredCells(v)...)
		} else {
			row = append(row, "", "", "", "", "", silentMemberText(best.GetHealth(), n.GetId()))
		}
		rows = append(rows, padded(row))
	}
	for _, v := range views {
		if _, nonMember := byNode[v.status.GetNode()]; v.err == nil && nonMember {
			rows = append(rows, padded(append([]string{v.status.GetNode(), "not a member", ""}, answeredCells(v)...)))
		}
		if v.err != nil {
			rows = append(rows, []string{"", "", "", v.endpoint, "", "", "", "", strings.TrimPrefix(v.err.Error(), "decree: ")})
		}
	}
	return rows
}

// silentMemberText returns what the leader knows to be wrong with a member that gave no status. A member that waits
// for admission closes its clients' connections, so its endpoint's error does not give the cause.
func silentMemberText(h *decreev1.Health, id string) string {
	for _, m := range h.GetMembers() {
		switch cause := m.GetReplicating().GetCause(); {
		case m.GetId() != id:
		case cause == decreev1.HealthCause_HEALTH_CAUSE_EMPTY:
			return "empty, and waiting to be admitted; see decree status"
		case cause == decreev1.HealthCause_HEALTH_CAUSE_UNREACHABLE:
			return "unreachable; see decree status"
		}
	}
	return ""
}

func answeredCells(v nodeView) []string {
	return []string{
		v.endpoint,
		strconv.FormatUint(v.status.GetAppliedIndex(), 10),
		strconv.FormatUint(v.status.GetEntries(), 10),
		freeDiskText(v.status),
		v.status.GetVersion(),
	}
}

// freeDiskText formats a node's free disk space. It returns "" if that is unknown.
func freeDiskText(s *decreev1.StatusResponse) string {
	free := s.GetDiskFree()
	room := troubles.Room(free)
	switch {
	case s.GetDiskLow():
		return room + ", low"
	case free == 0:
		return ""
	default:
		return room
	}
}

// padded adds empty cells up to the table's width.
func padded(row []string) []string {
	const columns = 9
	return append(row, make([]string, columns-len(row))...)
}

// statusJSON writes the best view's essentials and every endpoint's whole view.
func statusJSON(env *cli.Env, best *decreev1.StatusResponse, views []nodeView) error {
	type nodeJSON struct {
		Endpoint string          `json:"endpoint"`
		Error    string          `json:"error,omitempty"`
		Behind   uint64          `json:"behind,omitempty"` // entries
		Status   json.RawMessage `json:"status,omitempty"`
		Live     json.RawMessage `json:"live,omitempty"`
	}
	report := struct {
		Cluster string     `json:"cluster"`
		Leader  string     `json:"leader"`
		Epoch   uint64     `json:"epoch"`
		Nodes   []nodeJSON `json:"nodes"`
	}{Cluster: best.GetCluster(), Leader: best.GetLeader(), Epoch: best.GetEpoch()}
	for _, v := range views {
		node := nodeJSON{Endpoint: v.endpoint, Behind: behind(best, v)}
		if v.err != nil {
			node.Error = v.err.Error()
		} else {
			status, err := transport.WriteJSON(v.status)
			if err != nil {
				return err
			}
			node.Status = status
		}
		if v.err == nil && v.live != nil {
			without := proto.CloneOf(v.live)
			without.Status = nil // The status has its own field.
			live, err := transport.WriteJSON(without)
			if err != nil {
				return err
			}
			node.Live = live
		}
		report.Nodes = append(report.Nodes, node)
	}
	env.Out.Object(report)
	return nil
}

// groupLine formats the cluster's group. It returns "" if the cluster accepts every txid.
func groupLine(g *decreev1.Group) string {
	if g == nil {
		return ""
	}
	return fmt.Sprintf("%d of %d", g.GetNumber(), g.GetOf())
}

// noneAnswered joins the errors of all endpoints.
func noneAnswered(views []nodeView) error {
	var errs []error
	for _, v := range views {
		errs = append(errs, v.err)
	}
	return errors.Join(errs...)
}
