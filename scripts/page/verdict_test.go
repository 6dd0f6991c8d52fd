package page

// What is proven here: whatever trouble a cluster is in, the first line of the page names the
// cause, what is lost, and the cure; and so does each transaction that is in trouble.

import (
	"encoding/json"
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"
)

func TestTroubles(t *testing.T) {
	t.Parallel()
	x := startNodes(t, "n1", "n2", "n3")
	browser := newBrowser(t)
	last := x.follower() // of the three to answer
	home := "http://" + last.http + "/"
	p := open(t, browser, home, desk)
	g := newGallery(t, browser, home)

	g.at("empty-overview", "#/")
	g.reads("main", "No transactions yet")
	g.at("empty-list", "#/tx")
	g.at("empty-participants", "#/participants")
	x.register()

	// A lock: somebody's transaction waits for a slow vote, and holds alice.
	bank, at := x.serve("kv", "--path", filepath.Join(t.TempDir(), "bank"))
	x.decree("participant", "put", "bank", "--target", at)
	x.decree("participant", "put", "fraud-check", "--url", x.service.url+"/fraud-check")
	alice := `bank={"ops":[{"op":"add","key":"alice","amount":1}]}`
	holder := newTxID()
	go x.try("tx", "submit", "--txid", holder, "--timeout", "10m", "--patience", "10m", //nolint:errcheck // it is aborted below
		"--branch", alice, "--branch", branch("fraud-check", behaviour{PrepareMS: 600_000}))
	await(t, "bank to hold alice", func() bool {
		var told struct{ Prepared int }
		out, err := x.try("participant", "check", "bank", "-o", "json")
		return err == nil && json.Unmarshal([]byte(out), &told) == nil && told.Prepared == 1
	})
	await(t, "the lock to be told", func() bool {
		x.try("tx", "submit", "--branch", alice) //nolint:errcheck // it aborts
		return strings.Contains(p.text("#banner"), "A lock is held")
	})
	p.reads("#banner", "by transaction "+holder)
	p.reads("#banner", "Nothing is lost, and transactions that need it abort. Let its application end it, or type: decree tx abort "+holder)
	g.at("lock", "#/")
	g.at("preparing", "#/tx/"+holder)
	x.decree("tx", "abort", holder)
	await(t, "alice to be free", func() bool { return x.state(holder) == "aborted" })
	x.decree("tx", "submit", "--branch", alice)
	p.wants("calm again", `!document.querySelector("#banner").textContent`)

	// A participant that is down.
	long := "billing-" + strings.Repeat("of-the-northern-region-", 2) + "x"
	billing := newService(t)
	x.decree("participant", "put", long, "--url", billing.url+"/billing")
	stuck := x.submit("decision", branch("orders", behaviour{}), branch(long, behaviour{CommitMS: 120_000}))
	billing.stop()
	p.reads("#banner", long+" does not answer: connection refused. Nothing is lost: 1 transaction waits for it. Start "+long+" ("+billing.url+"/billing); decree goes on by itself.")
	p.goTo("#/tx/" + stuck)
	p.reads(".verdict", long+" has not answered for")
	p.reads(".verdict", "connection refused. Nothing is lost: orders has committed. Start "+long+"; decree goes on by itself.")
	g.at("participant-down", "#/")
	g.at("stuck", "#/tx/"+stuck)

	// Damage by hand.
	s := tell(x)
	p.goTo("#/")
	p.reads("#banner", "shipping has rolled back what was to be committed. That change is lost there. Mend the data there, then: decree tx resolve "+s.damage)
	p.reads(".concerns", "Start "+long)
	p.run(chromedp.Click(".concerns a", chromedp.ByQuery))
	p.reads("article.chosen", long)
	p.goTo("#/tx/" + s.damage)
	p.reads(".verdict", "shipping has rolled back what was to be committed (rolled back by hand on Tuesday). That change is lost there. Mend the data at shipping")
	p.goTo("#/tx/" + s.pending)
	p.reads(".verdict", "payments has not committed for")
	p.reads(".verdict", "Mend payments; decree goes on by itself.")
	p.goTo("#/tx/" + s.no)
	p.reads(".verdict", "payments voted no: the balance of alice is 12, and 30 are asked for. Nothing was changed anywhere.")
	finds(p, s, stuck, long, last)

	p.goTo("#/participants")
	p.wants("broken participants first", `/(down|failing) for/.test(document.querySelector("article")?.textContent)`)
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

	// One node, a majority, and all.
	bank.Process.Kill()
	var silent []string
	for _, n := range x.nodes {
		if n != last {
			silent = append(silent, fmt.Sprintf("%s (%s)", n.id, n.raft))
		}
	}
	p.goTo("#/")
	p.mayLose(true)
	g.mayLose(true)
	for _, n := range x.nodes {
		if n == last {
			continue
		}
		x.kill(n)
		if n == x.nodes[0] || last == x.nodes[0] && n == x.nodes[1] {
			p.reads("#banner", silent[0]+" does not answer. Nothing is lost, and the other nodes go on. Start "+strings.Fields(silent[0])[0]+" before another one fails.")
			g.at("node-down", "#/cluster")
		}
	}
	p.reads("#banner", strings.Join(silent, " and ")+" do not answer, and 2 of 3 nodes are needed to decide. Nothing is lost, and no transaction runs. Start "+strings.Fields(silent[0])[0]+" and "+strings.Fields(silent[1])[0]+"; decree goes on by itself.")
	g.at("majority-lost", "#/")
	g.at("majority-lost-cluster", "#/cluster")
	x.kill(last)
	p.reads("#banner", "This node does not answer.")
	g.reads("#banner", "This node does not answer.")
	g.see("no-answer")
}

// finds looks for transactions as people do.
func finds(p *tab, s stories, stuck, long string, home *node) {
	p.t.Helper()
	p.goTo("#/tx")
	p.reads(".list .why", long+" has not answered for")
	for typed, found := range map[string]string{
		s.no[:8] + "…" + s.no[len(s.no)-6:]:               s.no,
		"http://" + home.http + "/#/tx/" + s.damage + " ": s.damage,
		"the balance of ALICE":                            s.no,
		long[:20]:                                         stuck,
	} {
		p.eval(fmt.Sprintf(`(() => { const f = document.getElementById("find"); f.value = %q; f.dispatchEvent(new Event("input")); })()`, typed))
		p.wants("what "+typed+" finds", fmt.Sprintf(`[...document.querySelectorAll(".list .trow code")].map((c) => c.textContent).join() === %q`, found))
	}
}
