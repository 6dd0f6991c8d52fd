package e2e

// Three clusters share two banks and divide the transactions by txid. Their leaders are killed under
// load. Every txid must have one outcome, the total balance must not change, and nothing may stay
// prepared. Every API must reject a txid of another group, whatever its outcome there (R1, R6).

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net/http"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/uuid"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/decree-tx/decree/cmd/internal/harness/testcluster"
	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/fsm/group"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

const (
	groupCount    = 3
	groupAccounts = 8
	groupMoney    = 1000 // the initial balance of each account
)

// decree runs a command and returns all of its output.
func decree(t *testing.T, args ...string) (string, error) {
	t.Helper()
	out, err := exec.Command(build(t, ""), args...).CombinedOutput()
	return string(out), err
}

// groupOf returns the zero-based index of a txid's group.
func groupOf(t *testing.T, txid string) int {
	t.Helper()
	id, err := uuid.Parse(txid)
	if err != nil {
		t.Fatal(err)
	}
	return group.Number(id, groupCount) - 1
}

// groupClusters is three clusters and their shared participants.
type groupClusters struct {
	t        *testing.T
	clusters []*localcluster.Cluster
	banks    []*decreev1.Participant
	groups   *client.Groups

	mu       sync.Mutex
	outcomes map[string]client.Outcome // the outcomes that clients received, by txid
	balances map[string]int            // expected from the reported commits, by bank and account
}

func startGroups(t *testing.T) *groupClusters {
	t.Helper()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	s := testcluster.Supervise(t, build(t, ""))
	g := &groupClusters{t: t, outcomes: map[string]client.Outcome{}, balances: map[string]int{}}
	var cfg client.GroupsConfig
	for n := range groupCount {
		cluster, err := s.StartCluster(localcluster.Config{Prefix: fmt.Sprintf("g%d-", n+1)})
		must(err)
		g.clusters = append(g.clusters, cluster)
		cfg.Clusters = append(cfg.Clusters, cluster.ClientConfig(client.Security{}))
	}
	var err error
	g.groups, err = client.NewGroups(cfg)
	must(err)
	s.OnClose(g.groups.Close)
	for _, name := range []string{"bank-a", "bank-b"} {
		bank, err := g.clusters[0].StartParticipant(name, "participant", "kv", "--path", s.Path(name+".db"))
		must(err)
		g.banks = append(g.banks, bank.Registration())
	}
	return g
}

func (g *groupClusters) ctx() context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), hangTimeout)
	g.t.Cleanup(cancel)
	return ctx
}

// open sets each cluster's group and participants through the command line, and funds the accounts.
func (g *groupClusters) open() {
	g.t.Helper()
	for n, cluster := range g.clusters {
		endpoints := "--endpoints=" + strings.Join(g.clusters[n].Endpoints(), ",")
		poll.Until(g.t, "the group to be told", func() bool {
			_, err := decree(g.t, "cluster", "group", fmt.Sprint(n+1), "--of", fmt.Sprint(groupCount), endpoints)
			return err == nil
		})
		if err := cluster.Register(g.ctx(), g.banks...); err != nil {
			g.t.Fatal(err)
		}
		if out, err := decree(g.t, "cluster", "status", endpoints); err != nil || !strings.Contains(out, fmt.Sprintf("%d of %d", n+1, groupCount)) {
			g.t.Errorf("the status says %s (%v)", out, err)
		}
	}
	for account := range groupAccounts {
		for _, bank := range []string{"bank-a", "bank-b"} {
			g.transfer(g.ctx(), bank, "", account, groupMoney)
		}
	}
}

// transfer moves money between the banks, or deposits it, and records the outcome.
func (g *groupClusters) transfer(ctx context.Context, to, from string, account, amount int) {
	key := fmt.Sprint("account-", account)
	branches := []client.Branch{client.JSON(to, add(key, amount))}
	if from != "" {
		branches = append(branches, client.JSON(from, add(key, -amount)))
	}
	txid, err := g.groups.NewTxID()
	if err != nil {
		g.t.Error(err)
		return
	}
	r, err := g.groups.Submit(ctx, client.Transaction{TxID: txid, Branches: branches, Wait: client.WaitDecision})
	if err != nil {
		g.t.Errorf("%s: %v", txid, err)
		return
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	g.outcomes[txid] = r.Outcome
	if r.Outcome == client.Committed {
		g.balances[to+" "+key] += amount
		if from != "" {
			g.balances[from+" "+key] -= amount
		}
	}
}

// committed counts the reported commits of each group.
func (g *groupClusters) committed() (by [groupCount]int) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for txid, outcome := range g.outcomes {
		if outcome == client.Committed {
			by[groupOf(g.t, txid)]++
		}
	}
	return by
}

// progress waits until every group has committed some more.
func (g *groupClusters) progress() {
	g.t.Helper()
	before := g.committed()
	poll.Until(g.t, "every group to commit", func() bool {
		now := g.committed()
		for n := range now {
			if now[n] < before[n]+5 {
				return false
			}
		}
		return true
	})
}

// killLeader kills a group's leader and returns it.
func (g *groupClusters) killLeader(n int) *localcluster.Node {
	g.t.Helper()
	leader := testcluster.Leader(g.t, g.clusters[n])
	if err := leader.Kill(); err != nil {
		g.t.Fatal(err)
	}
	return leader
}

func TestGroupsSurviveLeaderKillsUnderLoad(t *testing.T) {
	tier.From(t, tier.Verify)
	g := startGroups(t)
	g.open()
	ctx, stop := context.WithCancel(context.Background())
	var work sync.WaitGroup
	for worker := range 12 {
		work.Go(func() {
			random := rand.New(rand.NewPCG(uint64(worker), 1))
			for ctx.Err() == nil {
				banks := []string{"bank-a", "bank-b"}
				random.Shuffle(2, func(i, j int) { banks[i], banks[j] = banks[j], banks[i] })
				g.transfer(g.ctx(), banks[0], banks[1], random.IntN(groupAccounts), 1+random.IntN(groupMoney/5))
			}
		})
	}
	g.progress()
	for range 2 {
		var fallen []*localcluster.Node
		for n := range groupCount { // Kill every leader before any is restarted.
			fallen = append(fallen, g.killLeader(n))
		}
		g.progress()
		for _, node := range fallen {
			if err := node.Start(); err != nil {
				t.Fatal(err)
			}
		}
		g.progress()
	}
	stop()
	work.Wait()
	g.oneOutcomeEach()
	g.auditBalances()
	g.refusedElsewhere()
	t.Logf("%d transactions, committed by group: %v", len(g.outcomes), g.committed())
}

// oneOutcomeEach compares each reported outcome with the log of the txid's cluster.
func (g *groupClusters) oneOutcomeEach() {
	g.t.Helper()
	for txid, told := range g.outcomes {
		r, err := g.groups.Inquire(g.ctx(), txid)
		if err != nil || r.Outcome != told {
			g.t.Errorf("%s was told as %s, and is %s (%v)", txid, told, r.Outcome, err)
		}
	}
}

// auditBalances checks that nothing is prepared, that every balance matches the committed transactions,
// and that the total is unchanged.
func (g *groupClusters) auditBalances() {
	g.t.Helper()
	for n, cluster := range g.clusters {
		for _, bank := range []string{"bank-a", "bank-b"} {
			poll.Until(g.t, "nothing prepared", func() bool {
				r, err := cluster.Admin.CheckParticipant(g.ctx(), bank)
				return err == nil && r.GetReachable() && r.GetPrepared() == 0
			})
		}
		st, err := cluster.Admin.Status(g.ctx())
		if err != nil || st.GetDamaged() != 0 {
			g.t.Errorf("group %d: %d damaged, %v", n+1, st.GetDamaged(), err)
		}
	}
	sum := 0
	for _, name := range slices.Sorted(maps.Keys(g.balances)) {
		bank, key, _ := strings.Cut(name, " ")
		want := g.balances[name]
		sum += want
		op := map[string]any{"op": "check", "key": key, "min": want, "max": want}
		r, err := g.groups.Submit(g.ctx(), client.Transaction{Branches: []client.Branch{client.JSON(bank, map[string]any{"ops": []any{op}})}})
		if err != nil || r.Outcome != client.Committed {
			g.t.Errorf("%s does not hold %d: %s, %v", name, want, r.Reason, err)
		}
	}
	if want := 2 * groupAccounts * groupMoney; sum != want {
		g.t.Errorf("%d is there, want %d", sum, want)
	}
}

// refusedElsewhere checks that the other two groups reject a txid that committed in one.
func (g *groupClusters) refusedElsewhere() {
	g.t.Helper()
	home := map[int]string{}
	for txid, outcome := range g.outcomes {
		if outcome == client.Committed {
			home[groupOf(g.t, txid)] = txid
		}
	}
	for n, txid := range home {
		for other, cluster := range g.clusters {
			if other == n {
				continue
			}
			g.refusedAt(cluster, txid)
		}
		if r, err := g.groups.Inquire(g.ctx(), txid); err != nil || r.Outcome != client.Committed {
			g.t.Errorf("at home %s is %s (%v)", txid, r.Outcome, err)
		}
	}
}

func (g *groupClusters) refusedAt(cluster *localcluster.Cluster, txid string) {
	g.t.Helper()
	head, endpoint, web := cluster.Admin, cluster.Nodes[0].Endpoint, "http://"+cluster.Nodes[0].HTTP
	branches := []client.Branch{client.JSON("bank-a", add("stolen", 1))}
	conn, err := grpc.NewClient(endpoint, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		g.t.Fatal(err)
	}
	defer conn.Close()
	for way, call := range map[string]func() error{
		"stream": func() error {
			_, err := head.Submit(g.ctx(), client.Transaction{TxID: txid, Branches: branches})
			return err
		},
		"interactive": func() error { _, err := head.BeginAs(g.ctx(), txid, time.Minute); return err },
		"enlist":      func() error { _, err := head.Resume(txid).Enlist(g.ctx(), branches[0]); return err },
		"abort":       func() error { _, err := head.Resume(txid).Abort(g.ctx(), ""); return err },
		"inquire":     func() error { _, err := head.Inquire(g.ctx(), txid); return err },
	} {
		if err := call(); !errors.Is(err, client.ErrOtherGroup) {
			g.t.Errorf("%s: %v", way, err)
		}
	}
	req := &decreev1.SubmitRequest{Txid: txid, Branches: []*decreev1.NewBranch{{Participant: "bank-a"}}}
	if _, err := decreev1.NewTransactionsClient(conn).Submit(g.ctx(), req); err == nil || !strings.Contains(err.Error(), "belongs to another group") {
		g.t.Errorf("unary: %v", err)
	}
	body := `{"txid":"` + txid + `","branches":[{"participant":"bank-a","json":{"ops":[]}}]}`
	answer, err := http.Post(web+"/v1/transactions", "application/json", strings.NewReader(body))
	if err != nil {
		g.t.Fatal(err)
	}
	defer answer.Body.Close()
	if text, err := io.ReadAll(answer.Body); err != nil || answer.StatusCode != http.StatusConflict || !strings.Contains(string(text), "TXID_OTHER_GROUP") {
		g.t.Errorf("HTTP: %s, %s (%v)", answer.Status, text, err)
	}
	if out, err := decree(g.t, "tx", "inquire", txid, "--endpoints="+endpoint); err == nil || !strings.Contains(out, "this txid belongs to another group") {
		g.t.Errorf("the command: %s (%v)", out, err)
	}
}
