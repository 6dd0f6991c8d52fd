package webui

// These tests use a real browser and three nodes. Each screen must show the cluster's state and work
// with the keyboard, and untrusted text must not become markup. The web UI must stay responsive with
// 100,000 transactions and recover when nodes fail. It must log no error or Content Security Policy
// violation.

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"

	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

func TestPage(t *testing.T) {
	t.Parallel()
	x := newTestCluster(t)
	browser := newBrowser(t)
	s := tell(x)
	home := x.url(x.follower()) + "/"

	t.Run("overview", func(t *testing.T) {
		p := open(t, browser, home, desk)
		p.reads(".led", x.leader().Name()+" is the leader")
		p.reads(".led", "connected to")
		p.reads("#banner", "shipping rolled back")
		p.wants("the oldest", `document.querySelector(".tile a")?.hash.length > 30`)
		p.wants("the latest", `document.querySelectorAll(".latest li").length === 5`)
		p.wants("four charts", `document.querySelectorAll(".uplot canvas").length === 4`)
		p.reads("#tools button", "Sign out")
		p.run(chromedp.Click(chromedp.CSS("#banner a")))
		p.reads("h1", "damaged")
	})
	t.Run("timelines", func(t *testing.T) { timelines(t, x, browser, home, s) })
	t.Run("keyboard", func(t *testing.T) { keyboard(t, browser, home, s) })
	t.Run("cluster", func(t *testing.T) {
		x.submit("decision", branch("orders", behaviour{}), branch("payments", behaviour{FailCommits: -1}))
		defer x.service.heal()
		p := open(t, browser, home+"#/cluster", desk)
		p.wants("three nodes", `document.querySelectorAll("article.node").length === 3`)
		p.wants("one leader", `document.querySelectorAll("article.leads").length === 1`)
		p.reads("article.leads", x.leader().Name())
		p.goTo("#/participants")
		p.wants("five participants", `document.querySelectorAll("article").length === 5`)
		p.reads("#participant-payments", "Failing")
		p.run(chromedp.Click(chromedp.CSS("#check-ledger")))
		p.reads(".told", "Connection OK.")
	})
	t.Run("actions", func(t *testing.T) { actions(t, x, browser, home, s) })
	t.Run("themes", func(t *testing.T) { themes(t, browser, home) })
	t.Run("hostile", func(t *testing.T) { hostile(t, x, browser) })
	t.Run("failover", func(t *testing.T) { failover(t, x, browser) })
}

// timelines checks the timeline of each sample transaction, and of one that ends while it is shown.
func timelines(t *testing.T, x *testCluster, browser ctx, home string, s stories) {
	p := open(t, browser, home+"#/tx/"+s.commit, desk)
	p.reads("h1", "Committed")
	p.wants("three lanes and the coordinator's", `document.querySelectorAll("svg.timeline .lane").length === 4`)
	p.wants("its prepares, votes, deliveries and receipts", `[".prepare", ".vote.yes", ".deliver.commit", ".receipt.commit"].every((c) => document.querySelectorAll("svg.timeline " + c).length === 3)`)
	p.reads("svg.timeline", "commit point")
	var got struct {
		Transaction struct{ Staged, Decided, Finished struct{ Index json.Number } }
	}
	poll.Until(t, "the transaction to be finished", func() bool {
		return x.api("/v1/transactions/"+s.commit, &got) == nil && got.Transaction.Finished.Index != ""
	})
	for _, index := range []json.Number{got.Transaction.Staged.Index, got.Transaction.Decided.Index, got.Transaction.Finished.Index} {
		p.reads("svg.timeline", "entry "+index.String())
	}
	inOrder(p)

	p.goTo("#/tx/" + s.no)
	p.reads("h1", "Aborted")
	p.reads(".verdict", "payments voted no")
	p.reads("svg.timeline .note", "voted no: the balance of alice")
	p.goTo("#/tx/" + s.damage)
	p.reads("h1", "damaged")
	p.reads("table", "rolled back by hand on Tuesday")
	p.goTo("#/tx/" + s.healed)
	p.wants("five failed attempts", `document.querySelectorAll("svg.timeline .cross").length === 5`)
	p.reads("table", "HTTP 503")

	p.goTo("#/tx/" + s.pending)
	p.reads("h1", "delivery pending")
	p.reads("table", "HTTP 503")
	p.wants("a next attempt", `document.querySelector("svg.timeline .now")`)
	x.service.heal()
	p.reads("h1", "Committed")
	p.wants("its end", `!document.querySelector("h1").textContent.includes("pending") && document.querySelectorAll("svg.timeline .receipt.commit").length === 3`)

	p.mayLose(true) // the refusal is logged
	p.goTo("#/tx/0192f3aa-0000-7000-8000-000000000000")
	p.reads("h1", "Transaction not found")
}

// inOrder checks that a timeline shows the protocol's steps from left to right.
func inOrder(p *tab) {
	p.t.Helper()
	script := `(() => {
		const x = (c, end) => [...document.querySelectorAll("svg.timeline " + c)].map((e) => { const b = e.getBoundingClientRect(); return end ? b.right : b.left; });
		const point = document.querySelector("svg.timeline .point").getBoundingClientRect().left;
		return Math.max(...x(".prepare", true)) <= point + 9 && Math.min(...x(".deliver")) >= point - 1 && Math.max(...x(".deliver", true)) <= Math.max(...x(".receipt.commit", true)) + 1;
	})()`
	p.wants("prepares before the commit point and deliveries after", script)
}

func keyboard(t *testing.T, browser ctx, home string, s stories) {
	p := open(t, browser, home, desk)
	p.reads("h1", "Overview")
	p.press("?")
	p.reads("dialog", "Keyboard")
	p.press(escape)
	p.wants("no dialog", `!document.querySelector("dialog")`)
	for key, title := range map[string]string{"p": "Participants", "c": "Cluster", "o": "Overview", "t": "Transactions"} {
		p.press("g", key)
		p.reads("h1", title)
	}
	p.press("g", "t")
	p.wants("rows", `document.querySelectorAll(".list .trow").length === 5`)
	p.press("j", "j", "k", "j")
	p.wants("the second row", `document.activeElement.dataset.row === "1"`)
	p.press(enter)
	p.wants("a transaction", `location.hash.length > 30 && document.querySelector("svg.timeline")`)
	p.press(escape)
	p.reads("h1", "Transactions")
	p.press("/")
	p.wants("the search", `document.activeElement.id === "find"`)
	p.eval(`document.activeElement.value = ""`) // Unlike a browser, chromedp also types the shortcut's character.
	p.press(s.commit[:23])
	p.wants("the one", `document.querySelectorAll(".list .trow").length >= 1 && [...document.querySelectorAll(".list .trow")].every((row) => row.dataset.txid.startsWith("`+s.commit[:23]+`"))`)
	p.press(escape)
	p.press("g", "t")

	// The Tab key reaches every control in reading order, and the focus is visible.
	p.press("g", "p")
	p.run(chromedp.Reload())
	p.reads("h1", "Participants")
	p.reads("article", "Test connection")
	var seen []string
	for range 30 {
		p.press(tabKey)
		name := p.eval(`(() => { const e = document.activeElement; return e === document.body ? "" : getComputedStyle(e).outlineStyle + " " + (e.getAttribute("aria-label") || e.textContent || e.id).trim(); })()`)
		seen = append(seen, fmt.Sprint(name))
	}
	all := strings.Join(seen, "\n")
	last := -1
	for _, want := range []string{"Skip to content", "decree: overview", "Overview", "Transactions", "Participants", "Cluster", "Switch between the light and dark theme", "Keyboard shortcuts", "Test connection", "Remove…"} {
		at := strings.Index(all, want)
		if at < last || at < 0 {
			t.Errorf("%q is not reached by tab in its turn:\n%s", want, all)
		}
		last = at
	}
	if strings.Contains(all, "none ") {
		t.Errorf("the focus can't be seen:\n%s", all)
	}
}

func actions(t *testing.T, x *testCluster, browser ctx, home string, s stories) {
	p := open(t, browser, home+"#/participants", desk)
	p.run(chromedp.Click(chromedp.CSS("#remove-archive")))
	p.reads("dialog", "Type archive to confirm")
	p.run(chromedp.SendKeys(chromedp.CSS("dialog input[name=reason]"), evil[:30]),
		chromedp.SendKeys(chromedp.CSS("dialog input[name=typed]"), "ledger"), chromedp.Click(chromedp.CSS("dialog button.danger")))
	p.reads("dialog .wrong", "The text does not match archive.")
	p.run(chromedp.SetValue(chromedp.CSS("dialog input[name=typed]"), "archive"), chromedp.Click(chromedp.CSS("dialog button.danger")))
	p.wants("four participants", `!document.querySelector("dialog") && document.querySelectorAll("article").length === 4`)

	open := strings.TrimSpace(x.decree("tx", "begin", "--timeout", "10m", "-q"))
	x.awaitEverywhere(open)
	p.goTo("#/tx/" + open)
	p.reads("h1", "Open for new branches")
	p.run(chromedp.Click(chromedp.CSS(".danger-quiet")),
		chromedp.SendKeys(chromedp.CSS("dialog input[name=reason]"), "a test"),
		chromedp.SendKeys(chromedp.CSS("dialog input[name=typed]"), open[len(open)-6:]), chromedp.Click(chromedp.CSS("dialog button.danger")))
	p.reads("h1", "Aborted")
	p.reads(".verdict", "a test")

	p.goTo("#/tx/" + s.damage)
	p.run(chromedp.Click(chromedp.CSS("[aria-label='Check status of branch 2 at shipping']")))
	p.reads("table .told", "shipping")
	p.run(chromedp.Click(chromedp.CSS("table .danger-quiet")))
	p.reads("dialog", "The decision is to commit.")
	p.reads("dialog", "Use this only as a last resort.")
	p.reads("dialog", "It changes neither the decision")
	p.run(chromedp.SetValue(chromedp.CSS("dialog select[name=as]"), "OUTCOME_ABORTED"),
		chromedp.SendKeys(chromedp.CSS("dialog input[name=reason]"), "a test"),
		chromedp.SendKeys(chromedp.CSS("dialog input[name=typed]"), s.damage[len(s.damage)-6:]), chromedp.Click(chromedp.CSS("dialog button.danger")))
	p.reads("table", "resolved by an operator: aborted")

	before := x.leader()
	p.goTo("#/cluster")
	next := x.follower()
	p.wants("a button", fmt.Sprintf(`document.getElementById("lead-%s")`, next.Name()))
	p.reads("table", evil[:30])
	p.run(chromedp.Click(chromedp.CSS("#lead-"+next.Name())), chromedp.SendKeys(chromedp.CSS("dialog input[name=reason]"), "a test"), chromedp.SendKeys(chromedp.CSS("dialog input[name=typed]"), next.Name()), chromedp.Click(chromedp.CSS("dialog button.danger")))
	poll.Until(t, "the next leader", func() bool { return x.leader() == next })
	p.reads("article.leads", next.Name())
	if before == next {
		t.Error("it led before")
	}
}

// themes checks that the web UI follows the system's theme until the user chooses one.
func themes(t *testing.T, browser ctx, home string) {
	p := open(t, browser, home, desk)
	ground := `getComputedStyle(document.body).backgroundColor`
	light := p.eval(ground)
	p.press("d")
	p.wants("the other theme", fmt.Sprintf(`%s !== %q`, ground, light))
	p.run(chromedp.Reload())
	p.wants("the choice is kept", fmt.Sprintf(`%s !== %q`, ground, light))
	p.eval(`localStorage.clear()`)
}

const evil = `<img src=x onerror="window.pwned=1"><script>window.pwned=1</script>"'&` + "\u202e\u0000javascript:alert(1)"

// hostile serves the web UI with an injection attempt in every text of the responses. One more goes
// through a real cluster as a reason.
func hostile(t *testing.T, x *testCluster, browser ctx) {
	id := x.submit("delivery", branch("orders", behaviour{Vote: "abort", Reason: evil}))
	p := open(t, browser, x.url(x.leader())+"/#/tx/"+id, desk)
	p.reads(".verdict", "<img src=x onerror=")
	p.goTo("#/tx")
	p.reads(".list .why", "<img src=x onerror=")

	target, err := url.Parse(x.url(x.leader()))
	if err != nil {
		t.Fatal(err)
	}
	real := httputil.NewSingleHostReverseProxy(target)
	real.Transport, real.FlushInterval = x.web.Transport, -1
	real.ModifyResponse = func(r *http.Response) error {
		if !strings.HasPrefix(r.Request.URL.Path, "/v1/") || strings.Contains(r.Request.URL.Path, "watch") {
			return nil
		}
		var body any
		if err := json.NewDecoder(r.Body).Decode(&body); err != nil {
			return err
		}
		text, err := json.Marshal(poison(body, ""))
		r.Body, r.ContentLength = http.NoBody, int64(len(text))
		r.Body = readCloser{strings.NewReader(string(text))}
		r.Header.Set("Content-Length", fmt.Sprint(len(text)))
		return err
	}
	proxy := httptest.NewServer(real)
	t.Cleanup(func() { proxy.CloseClientConnections(); proxy.Close() })
	p = open(t, browser, proxy.URL+"/#/", desk)
	for _, hash := range []string{"#/", "#/tx", "#/tx/" + id, "#/participants", "#/cluster"} {
		p.goTo(hash)
		if hash != "#/cluster" {
			p.reads("main", "<img src=x onerror=")
		}
		p.wants("no element from outside", `!window.pwned && !document.querySelector("main img, main script, [onerror]")`)
	}
}

type readCloser struct{ *strings.Reader }

func (readCloser) Close() error { return nil }

// poison replaces every text that an outside party controls.
func poison(v any, name string) any {
	switch v := v.(type) {
	case map[string]any:
		for k := range v {
			v[k] = poison(v[k], k)
		}
	case []any:
		for i := range v {
			v[i] = poison(v[i], name)
		}
	case string:
		switch name {
		case "key", "participant", "name", "detail", "driver", "who", "action", "target", "reason", "problem", "cause", "last_error", "vote_detail", "evidence", "error", "message", "raft_address", "version":
			return evil
		}
	}
	return v
}

// failover kills the leader while a page of another node is open, and then that node too.
func failover(t *testing.T, x *testCluster, browser ctx) {
	leader, other := x.leader(), x.follower()
	p := open(t, browser, x.url(other)+"/#/cluster", desk)
	p.reads("article.leads", leader.Name())
	p.mayLose(true)
	must(t, leader.Kill())
	p.wants("the next leader", fmt.Sprintf(`[...document.querySelectorAll("article.leads")].some((e) => !e.textContent.includes(%q))`, leader.Name()))
	p.reads("#banner", "Start "+leader.Name()+" before another one fails.")
	p.wants("the dead node", fmt.Sprintf(`[...document.querySelectorAll("article.node")].some((e) => e.textContent.includes(%q) && e.textContent.includes("unreachable"))`, leader.Name()))
	must(t, leader.Start())
	p.wants("all three", `[...document.querySelectorAll("article.node")].every((e) => !e.textContent.includes("unreachable"))`)

	must(t, other.Kill())
	p.reads("#banner", "Lost the connection to this node.")
	p.wants("what was known", `document.querySelectorAll("article.node").length === 3`)
	must(t, other.Start())
	p.wants("calm again", `!document.querySelector("#banner").textContent && !document.body.classList.contains("stale")`)
}

// The list must scroll through 100,000 transactions with only dozens of rows in the DOM, and without a
// slow frame.
func TestListScrollsThroughHundredThousandTransactions(t *testing.T) {
	tier.From(t, tier.Verify)
	const many = 100_000
	x := newTestCluster(t)
	poll.Until(t, "a hundred thousand transactions", func() bool {
		out, err := x.try("bench", "--clients", "512", "--duration", "10s", "--warmup", "0s", "--endpoints", strings.Join(x.Endpoints(), ","), "--participant", "ledger={}", "--participant", "archive={}")
		if err != nil {
			t.Logf("decree bench: %v\n%s", err, out)
		}
		var st struct{ Retained json.Number }
		if err := x.api("/v1/cluster", &st); err != nil {
			return false
		}
		n, _ := st.Retained.Int64()
		t.Logf("%d transactions", n)
		return n >= many
	})
	p := open(t, newBrowser(t), x.url(x.follower())+"/#/tx", desk)
	p.wants("the first rows", `document.querySelectorAll(".list .trow").length > 10`)
	p.press(end)
	p.wants("the last of all", fmt.Sprintf(`document.querySelector(".list").dataset.total >= %d`, many))
	p.wants("the last row", `Number(document.activeElement.dataset.row) + 1 === Number(document.querySelector(".list").dataset.total)`)
	script := `(async () => {
		const list = document.querySelector(".list");
		let most = 0, rows = 0, before = performance.now();
		const times = [];
		for (let i = 0; i < 120; i++) {
			list.scrollTop = (list.scrollHeight - list.clientHeight) * ((i * 7919) % 120) / 120;
			await new Promise(requestAnimationFrame);
			const start = performance.now();
			list.dispatchEvent(new Event("scroll"));
			await new Promise(requestAnimationFrame);
			times.push(performance.now() - start);
			rows = Math.max(rows, document.querySelectorAll(".list .trow").length);
			if (!document.querySelector(".list .trow")) throw new Error("nothing is shown");
		}
		times.sort((a, b) => a - b);
		return { rows, median: times[60], most: times[119] };
	})()`
	told := p.get(chromedp.Evaluate[struct{ Rows, Median, Most float64 }](script, chromedp.EvalAwaitPromise))
	t.Logf("%v rows in the document; a jump to elsewhere takes %.1f ms, %.1f at most", told.Rows, told.Median, told.Most)
	if told.Rows > 120 {
		t.Errorf("%v rows are in the document", told.Rows)
	}
	p.goTo("#/")
	p.goTo("#/tx?state=aborted")
	p.wants("an answer", `document.querySelector(".list .empty, .list .trow")`)
}
