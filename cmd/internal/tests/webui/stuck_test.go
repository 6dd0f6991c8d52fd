package webui

// A user follows a stuck transaction from the overview until it ends. Every screen must show its state
// correctly, searches must find it, and updates must keep the user's selection.

import (
	"fmt"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/loopback/ports"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

func TestFollowingAStuckTransaction(t *testing.T) {
	tier.From(t, tier.Verify)
	t.Parallel()
	x := startNodes(t, localcluster.Config{Nodes: 1})
	browser := newBrowser(t)
	at := func(name, hash string, story func(p *tab)) {
		t.Run(name, func(t *testing.T) { story(open(t, browser, x.url(x.Nodes[0])+"/"+hash, desk)) })
	}
	at("first minute", "#/", firstMinute)

	for _, name := range []string{"db", "billing"} {
		x.decree("participant", "put", name, "--url", x.service.url+"/"+name)
	}
	stuck := x.submit("decision", "db={}", branch("billing", behaviour{FailCommits: -1}))
	at("search", "#/tx", func(p *tab) { searchByWhatLooksLikeATxID(p, x, stuck) })
	at("search left", "#/tx", leavingASearch)
	at("overview", "#/", func(p *tab) { latestStayUnderTheFocus(p, x) })
	at("verdict", "#/tx/"+stuck, selectionInAVerdict)
	at("not green", "#/tx/"+stuck, func(p *tab) {
		p.reads(".verdict", "HTTP 503")
		p.eval(`document.body.appendChild(Object.assign(document.createElement("i"), { id: "warning" })).style.color = "var(--orange)"`)
		p.wants("a warning's colour", `getComputedStyle(document.querySelector("h1"), "::before").color === getComputedStyle(document.querySelector("#warning")).color`)
	})
	at("skip to content", "#/tx/"+stuck, func(p *tab) {
		p.reads("h1", "delivery pending")
		p.press(tabKey, enter)
		p.wants("the same screen", `document.activeElement.id === "main" && location.hash.startsWith("#/tx/")`)
	})

	x.decree("participant", "put", "mail", "--target", ports.ForTest(t))
	owed := x.submit("decision", "mail={}")
	at("cause", "#/tx/"+owed, func(p *tab) { p.reads(".verdict", ": connection refused. ") })
	at("its end", "#/tx?state=unfinished", func(p *tab) {
		p.lists(owed, stuck)
		found := open(p.t, browser, x.url(x.Nodes[0])+"/#/tx?find="+stuck, desk)
		found.reads(".list .state", "committing")
		x.service.heal()
		found.reads(".list .state", "committed")
		p.lists(owed)
	})
	at("resolved", "#/", func(p *tab) {
		id := x.submit("decision", branch("billing", behaviour{FailCommits: -1}))
		p.reads("#banner, .concerns", "Fix billing")
		p.reads("#banner", "(1 more)") // apart from a command that may end the line
		x.decree("tx", "resolve", id, "--branch", "1", "--as", "committed", "--reason", "done by hand", "--yes")
		p.wants("no more of it", `!document.body.textContent.includes("Fix billing")`)
	})
	at("no node", "#/", func(p *tab) {
		p.reads(".led", "n1 is the leader")
		p.mayLose(true)
		must(p.t, x.Nodes[0].Kill())
		p.goTo("#/tx/" + stuck)
		p.reads("h1", "Cannot load this transaction")
	})
}

// lists waits until the list has just these transactions.
func (p *tab) lists(txids ...string) {
	p.t.Helper()
	p.wants("the rows", fmt.Sprintf(`[...document.querySelectorAll(".list .trow")].sort((a, b) => a.dataset.row - b.dataset.row)
		.map((row) => row.dataset.txid).join() === %q`, strings.Join(txids, ",")))
}

// firstMinute checks that a new user needs no command line that is configured for the cluster.
func firstMinute(p *tab) {
	p.reads(".first button", "Run a test transaction")
	p.run(chromedp.Click(chromedp.CSS(".first button")), chromedp.Click(chromedp.CSS("dialog button.primary")))
	p.reads("h1", "Committed")
	p.reads("table", "hello")
}

func searchByWhatLooksLikeATxID(p *tab, x *testCluster, stuck string) {
	x.decree("participant", "put", "orders", "--url", x.service.url+"/orders")
	wanted := map[string]string{"db": stuck, stuck[len(stuck)-6:]: stuck, x.service.url + "/billing": stuck}
	// Three of the keys have "db" by chance.
	for _, key := range []string{"order-1", "4711", "f47ac1db-58cc-4372-a567-0e02b2c3d479", "0192f3aa-0000-7000-8000-0000000000db", "db41d8cd98f00b204e9800998ecf8427"} {
		_, told, _ := strings.Cut(x.decree("tx", "submit", "--key", key, "--branch", "orders={}"), "txid")
		wanted[key] = strings.Fields(told)[0]
	}
	find := func(typed string) {
		p.eval(fmt.Sprintf(`(() => { const f = document.getElementById("find"); f.value = %q; f.dispatchEvent(new Event("input")); })()`, typed))
	}
	p.run(chromedp.Reload())
	p.reads("option", "orders")
	for typed, txid := range wanted {
		find("nothing like this")
		p.reads(".list", "No transactions match.")
		find(typed)
		p.lists(txid)
	}
}

// leavingASearch navigates away before the search for the typed text starts.
func leavingASearch(p *tab) {
	p.reads("option", "billing")
	// Timers fire in order, so this one fires after the search's.
	p.run(chromedp.Evaluate[chromedp.Void](`new Promise((done) => {
		document.getElementById("find").dispatchEvent(new Event("input"));
		location.hash = "#/cluster";
		setTimeout(done, 500);
	})`, chromedp.EvalAwaitPromise))
	if at := p.eval("location.hash"); at != "#/cluster" {
		p.t.Errorf("the cluster's screen has the address %v", at)
	}
}

func latestStayUnderTheFocus(p *tab, x *testCluster) {
	p.reads(".latest", "billing has not confirmed the commit")
	p.eval(`document.querySelector(".latest a").focus()`)
	newer := x.submit("delivery", "db={}")
	p.eval(`performance.clearResourceTimings()`)
	p.wants("updates", `performance.getEntriesByType("resource").filter((r) => r.name.includes("/v1/transactions")).length >= 3`)
	p.wants("the row in its place", `document.querySelector(".latest a") === document.activeElement`)
	p.eval(`document.activeElement.blur()`)
	p.wants("the newer one", fmt.Sprintf(`document.querySelector(".latest a").hash.endsWith(%q)`, newer))
}

// selectionInAVerdict selects the error in a sentence that counts seconds.
func selectionInAVerdict(p *tab) {
	p.reads(".verdict", "HTTP 503")
	p.eval(`(() => {
		const text = document.querySelector(".verdict strong").firstChild, at = text.data.indexOf("HTTP 503");
		getSelection().setBaseAndExtent(text, at, text, at + 8);
		window.before = text.data;
	})()`)
	p.wants("time to pass", `document.querySelector(".verdict strong").textContent !== window.before`)
	p.wants("the selected error", `getSelection().toString() === "HTTP 503"`)
}
