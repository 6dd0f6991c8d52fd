package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/term"

	"github.com/decree-tx/decree/cmd/internal/cli"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

const (
	defaultWatchInterval = time.Second
	// minWatchInterval limits the load that watching puts on the cluster.
	minWatchInterval = 100 * time.Millisecond
)

// Terminal escape sequences. enterScreen switches to the alternate screen, hides the cursor and
// disables line wrapping, and leaveScreen undoes that.
const (
	enterScreen = "\x1b[?1049h\x1b[?25l\x1b[?7l"
	leaveScreen = "\x1b[?7h\x1b[?25h\x1b[?1049l"
	homeCursor  = "\x1b[H"
	clearRight  = "\x1b[K"
	clearBelow  = "\x1b[J"
)

// watchCluster prints the cluster's state at each interval until ctx ends. It redraws a terminal,
// and appends a line or JSON object to any other output.
func watchCluster(ctx context.Context, env *cli.Env, c *client.Client, interval time.Duration) error {
	if interval < minWatchInterval {
		return cli.Usagef("--interval %s: must be at least %s", interval, minWatchInterval)
	}
	show, leave := framePrinter(env)
	defer leave()
	tick := time.NewTicker(interval)
	defer tick.Stop()
	var before frame
	for ctx.Err() == nil && env.Out.Err == nil {
		now := askAllLive(ctx, env, c, max(interval, cli.NodeTimeout))
		if ctx.Err() != nil {
			return nil // The user stopped the command.
		}
		if err := show(now, before); err != nil {
			return err
		}
		before = now
		select {
		case <-ctx.Done():
		case <-tick.C:
		}
	}
	return nil
}

// frame is the cluster at one moment, as every endpoint sees it.
type frame struct {
	at    time.Time
	views []nodeView
	best  *decreev1.StatusResponse
	// askedPeers says that every member was asked, directly or through another node.
	askedPeers bool
}

func askAllLive(ctx context.Context, env *cli.Env, c *client.Client, bound time.Duration) frame {
	ctx, cancel := context.WithTimeout(ctx, bound)
	defer cancel()
	views := make([]nodeView, len(env.Conn.Endpoints))
	var asked sync.WaitGroup
	for i, endpoint := range env.Conn.Endpoints {
		asked.Go(func() { views[i] = askLive(ctx, c, endpoint) })
	}
	asked.Wait()
	return frame{at: time.Now(), views: views, best: bestView(views)}
}

// askLive requests a node's live view, and falls back to its status if the caller may not see that.
func askLive(ctx context.Context, c *client.Client, endpoint string) nodeView {
	live, err := c.Look(ctx, endpoint)
	if errors.Is(err, client.ErrDenied) {
		status, err := c.NodeStatus(ctx, endpoint)
		return nodeView{endpoint: endpoint, status: status, err: err}
	}
	return nodeView{endpoint, live.GetStatus(), live, err}
}

// framePrinter returns a function that prints a frame and one that restores the terminal.
func framePrinter(env *cli.Env) (show func(now, before frame) error, leave func()) {
	switch {
	case env.Out.IsJSON():
		return func(now, _ frame) error { return statusJSON(env, now.best, now.views) }, func() {}
	case cli.IsTerminal(env.Out.Writer):
		env.Out.Print([]byte(enterScreen))
		return func(now, before frame) error {
			env.Out.Print(onScreen(drawFrame(env, now, before), screenRows(env.Out.Writer)))
			return nil
		}, func() { env.Out.Print([]byte(leaveScreen)) }
	default:
		return func(now, _ frame) error {
			env.Out.Linef("%s", now.line())
			return nil
		}, func() {}
	}
}

func screenRows(w any) int {
	const usual = 24
	if f, ok := w.(*os.File); ok {
		if _, rows, err := term.GetSize(int(f.Fd())); err == nil && rows > 0 { // a descriptor is small
			return rows
		}
	}
	return usual
}

// onScreen returns the output that overwrites the screen with as much of text as fits.
func onScreen(text []byte, rows int) []byte {
	lines := strings.Split(strings.TrimRight(string(text), "\n"), "\n")
	lines = lines[:min(len(lines), rows)]
	return []byte(homeCursor + strings.Join(lines, clearRight+"\n") + clearRight + clearBelow)
}

// leading returns the leader's view, or nil if no leader responded.
func (f frame) leading() *decreev1.View {
	for _, v := range f.views {
		if v.err == nil && v.live.GetLeading() {
			return v.live
		}
	}
	return nil
}

// oldest returns the oldest unfinished transaction and the time since it was staged.
func (f frame) oldest() (age time.Duration, txid string) {
	for _, v := range f.views {
		if at := v.live.GetOldest(); v.err == nil && at != nil {
			if a := f.at.Sub(at.AsTime()); a > age {
				age, txid = a, v.live.GetOldestTxid()
			}
		}
	}
	return age, txid
}

func (f frame) answered() int {
	n := 0
	for _, v := range f.views {
		if v.err == nil {
			n++
		}
	}
	return n
}

// lag returns the number of committed entries that a node has not applied.
func lag(best, of *decreev1.StatusResponse) uint64 {
	return max(best.GetCommitIndex(), of.GetAppliedIndex()) - of.GetAppliedIndex()
}

func (f frame) worstLag() uint64 {
	worst := uint64(0)
	for _, v := range f.views {
		if v.err == nil {
			worst = max(worst, lag(f.best, v.status))
		}
	}
	return worst
}

// pulseText formats the rate and latency of decisions. It returns "" if no leader reports them.
func pulseText(p *decreev1.Pulse) string {
	if p == nil {
		return ""
	}
	s := fmt.Sprintf("%.1f/s", p.GetPerSecond())
	if p.GetTransactions() > 0 {
		s += fmt.Sprintf(", p50 %s, p99 %s, %.1f%% aborted",
			cli.FormatDuration(p.GetP50().AsDuration()), cli.FormatDuration(p.GetP99().AsDuration()), 100*p.GetAbortShare())
	}
	return s
}

// line formats the frame as one line, for output that is not redrawn.
func (f frame) line() string {
	parts := []string{
		cli.FormatTime(f.at), "leader " + cmp.Or(f.best.GetLeader(), "none"),
		fmt.Sprintf("nodes %d/%d", f.answered(), len(f.views)),
		"epoch " + strconv.FormatUint(f.best.GetEpoch(), 10),
		"unfinished " + strconv.FormatUint(f.best.GetUnfinished(), 10),
	}
	if age, _ := f.oldest(); age > 0 {
		parts = append(parts, "oldest "+cli.FormatDuration(age))
	}
	if pulse := pulseText(f.leading().GetPulse()); pulse != "" {
		parts = append(parts, "decided "+pulse)
	}
	parts = append(parts, "lag "+strconv.FormatUint(f.worstLag(), 10))
	return strings.Join(parts, cli.ColumnGap)
}

// drawFrame renders the cluster, its nodes and each participant's pending work.
func drawFrame(env *cli.Env, now, before frame) []byte {
	unfinished := strconv.FormatUint(now.best.GetUnfinished(), 10)
	if age, txid := now.oldest(); age > 0 {
		unfinished += fmt.Sprintf(", the oldest for %s: %s", cli.FormatDuration(age), txid)
	}
	damaged := ""
	if n := now.best.GetDamaged(); n > 0 {
		damaged = cli.Plural(int(n), "transaction") + ": decree tx list --damaged"
	}
	text := env.Out.RenderFields(
		"time", cli.FormatTime(now.at),
		"cluster", now.best.GetCluster(),
		"group", groupLine(now.best.GetGroup()),
		"leader", cmp.Or(now.best.GetLeader(), "none"),
		"epoch", strconv.FormatUint(now.best.GetEpoch(), 10),
		"decided", pulseText(now.leading().GetPulse()),
		"unfinished", unfinished,
		"damage", damaged,
	)
	text = append(text, '\n')
	text = append(text, env.Out.RenderTable(watchHeader, watchRows(now, before))...)
	if loads := now.leading().GetLoads(); len(loads) > 0 {
		text = append(text, '\n')
		text = append(text, env.Out.RenderTable(loadHeader, loadRows(loads))...)
	}
	return text
}

var watchHeader = []string{"NODE", "ROLE", "ENDPOINT", "APPLIED", "LAG", "ENTRIES/S", "DISK FREE", "VERSION", "ERROR"}

func watchRows(now, before frame) [][]string {
	roles := map[string]string{}
	for _, n := range now.best.GetNodes() {
		roles[n.GetId()] = cli.NodeRole(n)
	}
	var rows [][]string
	for i, v := range now.views {
		if v.err != nil {
			rows = append(rows, []string{"", "", v.endpoint, "", "", "", "", "", strings.TrimPrefix(v.err.Error(), "decree: ")})
			continue
		}
		rate := ""
		if i < len(before.views) && before.views[i].err == nil && v.status.GetEntries() >= before.views[i].status.GetEntries() {
			entries := v.status.GetEntries() - before.views[i].status.GetEntries()
			rate = strconv.Itoa(int(float64(entries)/now.at.Sub(before.at).Seconds() + 0.5))
		}
		rows = append(rows, []string{
			v.status.GetNode(), cmp.Or(roles[v.status.GetNode()], "not a member"), v.endpoint,
			strconv.FormatUint(v.status.GetAppliedIndex(), 10), strconv.FormatUint(lag(now.best, v.status), 10),
			rate, freeDiskText(v.status), v.status.GetVersion(), "",
		})
	}
	slices.SortStableFunc(rows, func(a, b []string) int { return strings.Compare(cmp.Or(a[0], "~"), cmp.Or(b[0], "~")) })
	return rows
}

var loadHeader = []string{"PARTICIPANT", "UNFINISHED", "PREPARING", "DELIVERING", "WAITING", "FAILURES", "PACE", "ERROR"}

func loadRows(loads []*decreev1.Load) [][]string {
	var rows [][]string
	for _, l := range loads {
		number := func(n uint32) string { return strconv.Itoa(int(n)) }
		pace, trouble := "", ""
		if d := l.GetPace().AsDuration(); d > 0 {
			pace = cli.FormatDuration(d)
		}
		if l.GetDown() {
			trouble = "down"
		}
		rows = append(rows, []string{
			l.GetParticipant(), number(l.GetUnfinished()), number(l.GetPreparing()), number(l.GetDelivering()),
			number(l.GetPreparesWaiting() + l.GetDeliveriesWaiting()), number(l.GetFailures()), pace, trouble,
		})
	}
	return rows
}
