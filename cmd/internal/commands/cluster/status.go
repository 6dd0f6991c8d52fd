package cluster

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/fsm/support/async"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
	"github.com/decree-tx/decree/transport/troubles"
)

const statusHelp = `Checks the nodes, the participants (if you are an operator), any transactions that need
attention, and whether most recent requests of some kind have failed. The first line says that
all is well, or names the most serious problem, its effect, and what to do. Other
problems follow in order of severity.

The line "tolerance" says how many more nodes can fail. A node counts if it is replicating,
could work as the leader and could restart. Notes, such as a setting that differs between the
nodes or a participant that is a bottleneck, do not change the exit code. Each line "server"
shows a database server with its participants, its connections, and the slots for prepared
transactions that are reserved, including those of transactions that have yet to prepare.

With more than 32 participants, an idle database on a server that responds is not checked
again if the leader's own check of the last 15 minutes has found no problem. A note gives the
age of those checks.

To check only the nodes, use "decree cluster status".

The exit code is 0 if all is well, 6 if no transaction can run, 7 if a branch did not follow
its decision, 2 if your own certificate has expired, and 1 for any other problem.`

const (
	// settleTime is how long status waits for a leader and for pending checks. An election takes about a
	// second, and a node that stops replicating fails its check after about four.
	settleTime = 5 * time.Second
	// checkTime bounds the check of one participant. A slower one is unusable for transactions.
	checkTime = 3 * time.Second
)

func statusCommand(env *cli.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "status",
		Short:   "check the cluster's health and report what to fix",
		Long:    statusHelp,
		Example: "  decree status\n  decree status -o json",
		Args:    cobra.NoArgs,
	}
	env.Conn.Register(cmd)
	var checker cli.ParticipantChecker
	checker.Register(cmd)
	ask := env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		seen, err := collectState(ctx, env, c, checker)
		if err != nil {
			return err
		}
		d := seen.diagnose()
		showStatus(env, seen, d)
		return exitErrors[d.Severity]
	})
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if expired := expiredCertificate(env.Conn.Security.Certificate, time.Now()); expired != nil {
			showStatus(env, clusterState{}, expiredCaller(expired)) // A client cannot be created with an expired certificate.
			return cli.AlreadyShown(cli.UsageError(errTrouble))
		}
		return ask(cmd, args)
	}
	return cmd
}

var errTrouble = errors.New("the cluster needs attention")

// exitErrors has the error that gives each severity its exit code.
var exitErrors = map[troubles.Severity]error{
	troubles.NeedsAttention: cli.AlreadyShown(errTrouble),
	troubles.Damaged:        cli.AlreadyShown(client.ErrDamaged),
	troubles.Stopped:        cli.AlreadyShown(client.ErrUnavailable),
}

// clusterState holds everything that the status command has observed about the cluster.
type clusterState struct {
	frame
	seen   troubles.Observation // the participants and the transactions
	hidden bool                 // the caller may not list the participants
}

func (s clusterState) diagnose() troubles.Diagnosis {
	if s.best == nil && s.allDown() {
		return s.noNodeReachable()
	}
	o := s.seen
	o.At, o.Best, o.AskedAll = s.at, s.best, s.askedPeers
	for _, v := range s.views {
		switch {
		case v.err == nil && v.live != nil:
			o.Views = append(o.Views, v.live)
		case v.err == nil: // The caller may read only its status.
			o.Views = append(o.Views, &decreev1.View{Node: v.status.GetNode(), Status: v.status})
		case !s.singleLocalNode(): // Otherwise the other default endpoints are not expected to respond.
			o.Views = append(o.Views, &decreev1.View{Node: v.endpoint, Error: v.err.Error()})
		}
	}
	o.TooOld = s.tooOld()
	return troubles.Diagnose(o)
}

// tooOld reports the nodes that have responded and run a release before the baseline, or returns nil.
func (s clusterState) tooOld() *troubles.Trouble {
	var old []string
	for _, v := range s.views {
		if level := fsm.Level(v.status.GetNewestLevel()); level != 0 && level < fsm.Baseline {
			old = append(old, v.status.GetNode())
		}
	}
	if len(old) == 0 {
		return nil
	}
	return &troubles.Trouble{
		Kind: "version", Subject: strings.Join(old, ", "), Lost: "Old and new nodes cannot replicate to each other.",
		Problem: troubles.OneOrMore(old, "runs", "run") + " a release before " + cluster.OldestPeer + ", which works with neither newer nodes nor this command.",
		Remedy:  "Stop all nodes, upgrade them, and start them again.",
	}
}

// collectState collects the state of the cluster. It returns an error only for failures that are not the
// nodes' fault.
func collectState(ctx context.Context, env *cli.Env, c *client.Client, checker cli.ParticipantChecker) (clusterState, error) {
	s := clusterState{frame: observe(ctx, env, c)}
	wait := settleTime
	if deadline, ok := ctx.Deadline(); ok {
		wait = min(wait, time.Until(deadline)/2) // leaves time for the other requests
	}
	for deadline := time.Now().Add(wait); (!s.settled() || !s.healthSettled()) && time.Now().Before(deadline) && ctx.Err() == nil; {
		async.Sleep(ctx, caughtUpPoll)
		s.frame = observe(ctx, env, c)
	}
	if s.best == nil && !s.allDown() && !s.hasExpiredNode() {
		return s, noneAnswered(slices.CompactFunc(s.views, sameFailure))
	}
	if s.best.GetLostLog().GetHalted() { // A halted cluster calls no participant.
		return s, nil
	}
	if s.best.GetLeader() == "" {
		if s.best.GetDamaged() > 0 { // An error here must not hide why there is no leader.
			_ = env.WithTimeout(ctx, cli.NodeTimeout, func(ctx context.Context) error { return s.listDamaged(ctx, c) })
		}
		return s, nil
	}
	var err error
	if s.seen.Participants, err = c.Participants(ctx); err != nil && !errors.Is(err, client.ErrDenied) {
		return s, err
	}
	s.hidden = err != nil
	var names []string
	for _, r := range s.seen.Participants {
		names = append(names, r.GetName())
	}
	s.seen.Checks = checker.Check(ctx, c, names, checkTime)
	if err = s.listDamaged(ctx, c); err != nil {
		return s, err
	}
	if s.seen.Delivering, err = listRecent(ctx, c, client.Filter{States: cli.DeliveringStates}); err != nil {
		return s, err
	}
	decided, err := listRecent(ctx, c, client.Filter{States: cli.DecidedStates})
	s.addRefusals(troubles.Refusals(slices.Values(decided), s.at, func(txid string) *decreev1.Transaction {
		t, _ := c.Get(ctx, txid)
		return t
	}))
	s.findLockHolders(ctx, c)
	return s, err
}

// findLockHolders checks the participants with a lock timeout again, because an earlier check has not looked for locks.
func (s *clusterState) findLockHolders(ctx context.Context, c *client.Client) {
	for _, r := range s.seen.Refusals {
		if r.Locked && s.seen.Checks[r.Participant].GetAge() != nil {
			maps.Copy(s.seen.Checks, cli.ParticipantChecker{}.Check(ctx, c, []string{r.Participant}, checkTime))
		}
	}
}

// addRefusals leaves out a failed call to a participant that the caller may not check. The participant may be back, and
// a reader's monitoring script would otherwise fail for a minute after each such call.
func (s *clusterState) addRefusals(refusals []troubles.Refusal) {
	s.seen.Refusals = slices.DeleteFunc(refusals, func(r troubles.Refusal) bool {
		return !r.Locked && s.seen.Checks[r.Participant] == nil
	})
}

func (s *clusterState) listDamaged(ctx context.Context, c *client.Client) (err error) {
	s.seen.Damaged, err = listRecent(ctx, c, client.Filter{Damaged: true})
	s.seen.MoreDamaged = len(s.seen.Damaged) == troubles.MaxListed
	return err
}

// sameFailure reports whether two endpoints fail for the same reason.
func sameFailure(a, b nodeView) bool {
	return strings.ReplaceAll(a.err.Error(), a.endpoint, "") == strings.ReplaceAll(b.err.Error(), b.endpoint, "")
}

// settled reports whether leadership is stable enough to report. After a failure, followers need
// time to elect a new leader, and a leader needs time to notice that it has lost its majority.
func (s clusterState) settled() bool {
	members, failed, leader := len(s.best.GetNodes()), len(s.views)-s.answered(), s.best.GetLeader()
	if members > 0 {
		failed = min(failed, len(s.unansweredMembers())) // other endpoints do not count towards a majority
	}
	switch {
	case s.best == nil:
		return true
	case members > 0 && members-failed < members/2+1:
		return leader == ""
	case failed == 0:
		return leader != ""
	default:
		return slices.ContainsFunc(s.views, func(v nodeView) bool { return v.err == nil && v.status.GetNode() == leader })
	}
}

// unansweredMembers returns the members for which there is no view.
func (f frame) unansweredMembers() []*decreev1.Node {
	return slices.DeleteFunc(slices.Clone(f.best.GetNodes()), func(n *decreev1.Node) bool {
		return slices.ContainsFunc(f.views, func(v nodeView) bool { return v.err == nil && v.status.GetNode() == n.GetId() })
	})
}

// observe queries every endpoint, and then asks one node about the members that have not responded.
// It skips the second step if the caller's role forbids it.
func observe(ctx context.Context, env *cli.Env, c *client.Client) frame {
	f := askAllLive(ctx, env, c, cli.NodeTimeout)
	someFailed := f.answered() < len(f.views)
	if len(f.unansweredMembers()) == 0 || someFailed && f.best.GetLeader() == "" {
		return f
	}
	ctx, cancel := context.WithTimeout(ctx, cli.NodeTimeout)
	defer cancel()
	seen, err := c.Views(ctx)
	if err != nil {
		return f
	}
	f.askedPeers = true
	for _, v := range seen {
		if slices.ContainsFunc(f.views, func(asked nodeView) bool { return asked.status.GetNode() == v.GetNode() }) {
			continue
		}
		unasked := nodeView{endpoint: v.GetNode(), status: v.GetStatus(), live: v}
		if v.GetError() != "" {
			if someFailed {
				continue // it may be at one of the endpoints that failed
			}
			unasked.err = errors.New(v.GetError())
		}
		f.views = append(f.views, unasked)
	}
	f.best = bestView(f.views)
	return f
}

// listRecent lists at most troubles.MaxListed transactions, newest first.
func listRecent(ctx context.Context, c *client.Client, f client.Filter) (found []*decreev1.Transaction, err error) {
	for t, err := range c.List(ctx, f) {
		if err != nil {
			return nil, err
		}
		if found = append(found, t); len(found) == troubles.MaxListed {
			break
		}
	}
	return found, nil
}

// showStatus prints the overall result, then any other problems, then the nodes and participants.
func showStatus(env *cli.Env, s clusterState, d troubles.Diagnosis) {
	found, notes, health := d.Troubles, d.Notes, d.Health
	checks := cli.Checks(s.seen.Checks)
	if note := checks.AgeNote(); note != "" {
		notes = append(slices.Clip(notes), note)
	}
	if env.Out.IsJSON() {
		_, oldest := checks.Earlier()
		env.Out.Object(struct {
			OK       bool               `json:"ok"`
			Cluster  string             `json:"cluster,omitempty"`
			Leader   string             `json:"leader,omitempty"`
			Problems []troubles.Trouble `json:"problems"`
			Notes    []string           `json:"notes,omitempty"`
			Halted   bool               `json:"halted,omitempty"`
			CheckAge float64            `json:"oldest_check_seconds,omitempty"`
			healthJSON
			loadJSON
		}{len(found) == 0, s.best.GetCluster(), s.best.GetLeader(), append([]troubles.Trouble{}, found...), notes, s.best.GetLostLog().GetHalted(), oldest.Seconds(), newHealthJSON(health), newLoadJSON(s.leading())})
		return
	}
	if len(found) == 0 {
		verdict := d.Summary
		if verdict == troubles.AllWell && s.hidden {
			verdict = "The nodes are healthy."
		}
		env.Out.Print([]byte(env.Out.Paint(cli.Green, verdict) + " " + cli.Escape(s.wellText()) + "\n"))
	}
	for i, t := range found {
		if i == 1 {
			env.Out.Linef("\nOther problems:")
		}
		env.Out.Trouble(t)
	}
	for _, note := range notes {
		env.Out.Print([]byte(env.Out.Paint(cli.Yellow, "Note:") + " " + cli.Escape(note) + "\n"))
	}
	if s.best == nil {
		return
	}
	env.Out.Linef("")
	fields := []string{
		"context", env.Conn.ContextName,
		"leader", s.best.GetLeader(),
		"nodes", s.nodesText(),
		"tolerance", troubles.Tolerance(s.best, health),
		"last backup", troubles.LastBackup(health),
		"participants", s.participantsText(d.Unusable),
		"transactions", strconv.FormatUint(s.best.GetUnfinished(), 10) + " unfinished, " + strconv.FormatUint(s.best.GetRetained(), 10) + " known",
	}
	for _, server := range s.leading().GetServers() {
		fields = append(fields, "server", troubles.Server(server))
	}
	env.Out.Fields(fields...)
}

func (s clusterState) wellText() string {
	if s.hidden {
		return "The participants were not checked, because that needs the role operator or reader."
	}
	if caller := s.best.GetCaller(); caller.GetLimited() {
		return "Only the nodes and the participants of " + caller.GetIdentity() + " were checked."
	}
	if len(s.seen.Participants) == 0 {
		return "No participants are registered yet. Add a database with decree participant put NAME --driver postgres --dsn env:VARIABLE, " +
			"or see decree participant put --help"
	}
	if len(s.seen.Checks) == 0 {
		return s.best.GetLeader() + " is the leader, and knows of no problem with a participant. Only an operator can check the idle ones with this command."
	}
	if count, _ := cli.Checks(s.seen.Checks).Earlier(); count > 0 {
		return fmt.Sprintf("%s is the leader, and all participants were reachable at their last check.", s.best.GetLeader())
	}
	return fmt.Sprintf("%s is the leader, and all participants are reachable.", s.best.GetLeader())
}

func (s clusterState) nodesText() string {
	members, nonMembers, answered := s.best.GetNodes(), []string{}, 0
	for _, v := range s.views {
		switch isMember := slices.ContainsFunc(members, func(n *decreev1.Node) bool { return n.GetId() == v.status.GetNode() }); {
		case v.err == nil && isMember:
			answered++
		case v.err == nil:
			nonMembers = append(nonMembers, v.status.GetNode())
		}
	}
	text := fmt.Sprintf("%d of %d reachable", answered, len(members))
	if len(s.views) < len(members) {
		text = fmt.Sprintf("%d of %d queried, %d reachable", len(s.views), len(members), answered)
	}
	if len(nonMembers) > 0 {
		text += "; " + troubles.OneOrMore(nonMembers, "is not a member", "are not members")
	}
	return text
}

func (s clusterState) participantsText(unusable []string) string {
	if len(s.seen.Participants) == 0 {
		return ""
	}
	var names []string
	paused, unsafe := 0, 0
	for _, r := range s.seen.Participants {
		if r.GetPausedSince() != nil {
			paused++
		} else if check := s.seen.Checks[r.GetName()]; slices.ContainsFunc(check.GetFindings(), (*decreev1.ParticipantFinding).GetStops) {
			names, unsafe = append(names, r.GetName()), unsafe+1
		} else if !slices.Contains(unusable, r.GetName()) {
			names = append(names, r.GetName())
		}
	}
	text := fmt.Sprintf("%d of %d reachable", len(names), len(s.seen.Participants))
	if list := strings.Join(names, ", "); list != "" && len(list) <= cli.MaxCellWidth {
		text += ": " + list
	}
	if paused > 0 {
		text += fmt.Sprintf("; %d paused", paused)
	}
	if unsafe > 0 {
		text += fmt.Sprintf("; %d unsafe", unsafe)
	}
	return text
}
