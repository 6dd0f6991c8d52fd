package webui

// For each kind of problem, the first line of the web UI must name the cause, its effect, and the fix.
// So must the screen of each affected transaction.

import (
	"encoding/json"
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

func TestBannerExplainsEachKindOfFailure(t *testing.T) {
	tier.From(t, tier.Verify)
	t.Parallel()
	x := startNodes(t, localcluster.Config{Nodes: 3})
	browser := newBrowser(t)
	last := x.follower() // This node is the last to be stopped.
	home := x.url(last) + "/"
	p := open(t, browser, home, desk)
	g := newGallery(t, browser, home)

	g.at("empty-overview", "#/")
	g.reads("main", "No transactions yet")
	g.at("empty-list", "#/tx")
	g.at("empty-participants", "#/participants")
	x.register()

	// A transaction holds the lock on alice while it waits for a slow vote.
	bank := x.serve("kv", "--path", filepath.Join(t.TempDir(), "bank"))
	x.decree("participant", "put", "bank", "--target", bank.Address())
	x.decree("participant", "put", "fraud-check", "--url", x.service.url+"/fraud-check")
	alice := `bank={"ops":[{"op":"add","key":"alice","amount":1}]}`
	holder := newTxID(t)
	go x.try("tx", "submit", "--txid", holder, "--timeout", "10m", "--patience", "10m", // It is aborted below.
		"--branch", alice, "--branch", branch("fraud-check", behaviour{PrepareMS: 600_000}))
	poll.Until(t, "bank to hold alice", func() bool {
		var told struct{ Prepared int }
		out, err := x.try("participant", "check", "bank", "-o", "json")
		return err == nil && json.Unmarshal([]byte(out), &told) == nil && told.Prepared == 1
	})
	poll.Until(t, "the lock to be told", func() bool {
		x.try("tx", "submit", "--branch", alice) // It aborts.
		return strings.Contains(p.text("#banner"), "A lock is held")
	})
	p.reads("#banner", "by transaction "+holder)
	p.reads("#banner", "Transactions that need the lock abort. Wait for the application to finish the transaction, or run decree tx abort "+holder)
	g.at("lock", "#/")
	g.at("preparing", "#/tx/"+holder)
	x.decree("tx", "abort", holder)
	poll.Until(t, "alice to be free", func() bool { return x.state(holder) == "aborted" })
	x.decree("tx", "submit", "--branch", alice)

	// Requests that fail for a reason that no other check knows.
	poll.Until(t, "the failing requests to be reported", func() bool {
		x.try("tx", "submit", "--idempotency-key", "order-1", "--branch", "bnak={}") // It is rejected.
		return strings.Contains(p.text("#banner"), "Most keyed submit requests to ")
	})
	p.reads("#banner", `The most common reason is UNKNOWN_PARTICIPANT: unknown participant "bnak"`)
	g.at("requests", "#/")
	poll.Until(t, "successes to end the reports", func() bool {
		x.decree("tx", "submit", "--branch", alice)
		x.decree("tx", "submit", "--idempotency-key", "order-2", "--branch", alice)
		return p.eval(`document.querySelector("#banner").textContent`) == ""
	})

	// A participant that is down.
	long := "billing-" + strings.Repeat("of-the-northern-region-", 2) + "x"
	billing := newService(t)
	x.decree("participant", "put", long, "--url", billing.url+"/billing")
	stuck := x.submit("decision", branch("orders", behaviour{}), branch(long, behaviour{CommitMS: 120_000}))
	billing.stop()
	p.reads("#banner", long+" is unreachable: connection refused. 1 transaction is waiting for it. Start "+long+" ("+billing.url+"/billing); decree retries automatically.")
	p.goTo("#/tx/" + stuck)
	p.reads(".verdict", "connection refused. orders has committed. Start "+long+"; decree retries automatically.")
	p.agrees(x, ".verdict", "tx", "show", stuck)
	g.at("participant-down", "#/")
	g.at("stuck", "#/tx/"+stuck)

	// A transaction is damaged.
	s := tell(x)
	p.goTo("#/")
	p.reads("#banner", "shipping rolled back or lost a branch that should have committed. That participant is missing the change. Repair the participant's data, then run decree tx resolve "+s.damage)
	p.reads(".concerns", "Start "+long)
	p.run(chromedp.Click(chromedp.CSS(".concerns a")))
	p.reads("article.chosen", long)
	p.goTo("#/tx/" + s.damage)
	p.reads(".verdict", "shipping rolled back or lost a branch that should have committed (rolled back by hand on Tuesday). That participant is missing the change.")
	p.agrees(x, ".verdict", "tx", "show", s.damage)
	p.goTo("#/tx/" + s.pending)
	p.reads(".verdict", "payments has not confirmed the commit")
	p.reads(".verdict", "Fix payments; decree retries automatically.")
	p.goTo("#/tx/" + s.no)
	p.reads(".verdict", "payments voted no: the balance of alice is 12, and 30 are asked for. No changes were committed.")
	finds(p, s, stuck, long, home)

	p.goTo("#/participants")
	p.wants("broken participants first", `/Unreachable|Failing/.test(document.querySelector("article")?.textContent)`)
	p.reads("article", billing.url+"/billing")
	p.reads("article .told", "connection refused")

	for name, hash := range map[string]string{
		"overview": "#/", "list": "#/tx", "unfinished": "#/tx?state=unfinished&at=" + long, "nothing-found": "#/tx?find=nothing-like-this",
		"commit": "#/tx/" + s.commit, "pending": "#/tx/" + s.pending, "no": "#/tx/" + s.no, "damage": "#/tx/" + s.damage, "healed": "#/tx/" + s.healed,
		"participants": "#/participants", "cluster": "#/cluster",
	} {
		g.at(name, hash)
	}
	g.goTo("#/tx/" + s.pending)
	g.wants("the button", `document.querySelector("[aria-label='Resolve branch 2']")`)
	g.eval(`document.querySelector("[aria-label='Resolve branch 2']").click()`)
	g.reads("dialog [role=status]", "payments ")
	g.see("resolve")
	g.press(escape)
	g.press("?")
	g.reads("dialog", "Keyboard")
	g.see("keyboard")
	g.press(escape)

	// One node fails, then a majority, and then all.
	must(t, bank.Kill())
	var silent []string
	for _, n := range x.Nodes {
		if n != last {
			silent = append(silent, fmt.Sprintf("%s (%s)", n.Name(), n.Raft))
		}
	}
	p.goTo("#/")
	p.mayLose(true)
	g.mayLose(true)
	for _, n := range x.Nodes {
		if n == last {
			continue
		}
		must(t, n.Kill())
		if n == x.Nodes[0] || last == x.Nodes[0] && n == x.Nodes[1] {
			p.reads("#banner", silent[0]+" is unreachable. The other nodes keep working. If a node has exited, read the last line of its log first. Start "+strings.Fields(silent[0])[0]+" before another one fails.")
			g.at("node-down", "#/cluster")
		}
	}
	p.reads("#banner", strings.Join(silent, " and ")+" are unreachable, and a quorum needs 2 of 3 nodes. No transactions can run. Start "+strings.Fields(silent[0])[0]+" and "+strings.Fields(silent[1])[0]+"; the cluster resumes automatically.")
	g.at("majority-lost", "#/")
	g.at("majority-lost-cluster", "#/cluster")
	must(t, last.Kill())
	p.reads("#banner", "Lost the connection to this node.")
	g.reads("#banner", "Lost the connection to this node.")
	g.see("no-answer")
}

// finds checks the usual ways to search for a transaction.
func finds(p *tab, s stories, stuck, long, home string) {
	p.t.Helper()
	p.goTo("#/tx")
	p.reads(".list .why", long+" has not confirmed the commit")
	for typed, found := range map[string]string{
		s.no[:13] + "…" + s.no[len(s.no)-6:]: s.no,
		home + "#/tx/" + s.damage + " ":      s.damage,
		"the balance of ALICE":               s.no,
		long[:20]:                            stuck,
	} {
		p.eval(fmt.Sprintf(`(() => { const f = document.getElementById("find"); f.value = %q; f.dispatchEvent(new Event("input")); })()`, typed))
		p.wants("what "+typed+" finds", fmt.Sprintf(`[...document.querySelectorAll(".list .trow")].map((row) => row.dataset.txid).join() === %q`, found))
	}
}
