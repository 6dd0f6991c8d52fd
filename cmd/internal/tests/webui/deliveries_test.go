package webui

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"sync"
	"testing"

	"github.com/chromedp/chromedp"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

func TestDeliveriesAreResolvedInBulk(t *testing.T) {
	t.Parallel()
	x := startNodes(t, localcluster.Config{Nodes: 1})
	x.decree("participant", "put", "billing", "--url", x.service.url+"/billing")
	for range 3 {
		x.submit("decision", branch("billing", behaviour{FailCommits: -1}))
	}
	p := open(t, newBrowser(t), x.url(x.Nodes[0])+"/#/deliveries/billing", desk)
	p.wants("three failing deliveries", `[...document.querySelectorAll("td.answer")].filter((e) => e.textContent.includes("503")).length === 3`)
	p.run(chromedp.Click(chromedp.CSS("#redirect")))
	p.reads("dialog h2", "Redirect 3")
	p.run(chromedp.SendKeys(chromedp.CSS("dialog input[name=from]"), "old"), chromedp.SendKeys(chromedp.CSS("dialog input[name=to]"), "new"), chromedp.Click(chromedp.CSS("dialog button[type=submit]")))
	p.reads(".deliveries [role=status]", "only messages can be redirected")
	resolve := func(n string) {
		p.run(chromedp.Click(chromedp.CSS("#resolve")))
		p.reads("dialog h2", "Resolve "+n)
		p.eval(strings.ReplaceAll(`(() => {
			const { as, reason, typed } = document.querySelector("dialog form").elements;
			[as.value, reason.value, typed.value] = ["DELIVERY_ACTION_RESOLVE_AS_DECIDED", "done by hand", "resolve N"];
			return true;
		})()`, "resolve N", "resolve "+n))
		p.run(chromedp.Click(chromedp.CSS("dialog button[type=submit]")))
		p.reads(".deliveries [role=status]", "Resolved "+n)
	}
	p.run(chromedp.Click(chromedp.CSS("tbody tr:first-child input")))
	p.reads("#resolve", "Resolve 1 delivery")
	resolve("1")
	p.reads("#resolve", "Resolve all matching")
	resolve("2")
	p.wants("an empty list", `document.querySelector(".deliveries .empty")`)
}

func TestDeliveriesThatStillFailAreAlwaysListed(t *testing.T) {
	tier.From(t, tier.Verify)
	t.Parallel()
	x := startNodes(t, localcluster.Config{Nodes: 1})
	x.decree("participant", "put", "billing", "--url", x.service.url+"/billing")
	for range 60 {
		_, err := x.post(operatorToken, "/v1/transactions", `{"wait": "decision", "branches": [{"participant": "billing", "json": {"fail_commits": -1, "detail": "the  ledger is closed"}}]}`)
		must(t, err)
	}
	p := open(t, newBrowser(t), x.url(x.Nodes[0])+"/#/deliveries", desk)
	rows := func(n int) {
		t.Helper()
		p.wants(fmt.Sprint(n, " rows"), fmt.Sprintf(`document.querySelectorAll("tbody tr").length === %d`, n))
	}
	listed := func(n int, filter ...string) (names []string) {
		t.Helper()
		poll.Until(t, fmt.Sprint("the command to list ", n), func() bool {
			names = regexp.MustCompile(`(?m)^[0-9a-f-]{36}/1`).FindAllString(x.decree(append([]string{"delivery", "list"}, filter...)...), -1)
			return len(names) == n
		})
		return names
	}
	all := listed(60)
	p.wants("a second page", `document.querySelector("#Next")`)
	p.eval(`document.querySelector("#Next").click()`)
	rows(10)
	x.decree(append([]string{"delivery", "resolve", "--as", "decided", "--reason", "done by hand", "--yes"}, all[50:]...)...)
	rows(50)

	listed(50, "--error", "ledger is closed")
	p.reads("tbody tr:first-child td.answer", "ledger is closed")
	shown := p.text("tbody tr:first-child td.answer")
	p.eval(`window.requests = 0, window.real = fetch, window.fetch = (path, options) => (requests += path.includes("error_contains"), real(path, options)), true`)
	p.eval(fmt.Sprintf(`(() => { const f = document.querySelector("[name=error_contains]"); f.value = %q; f.dispatchEvent(new Event("input", { bubbles: true })); })()`, shown))
	p.wants("the filtered list to have been shown", `requests >= 3`)
	rows(50)
	listed(50, "--error", shown)

	p.eval(`scrollTo(0, 300), document.querySelector("tbody a").click()`)
	p.reads("h1", "delivery pending")
	p.eval(`history.back()`)
	p.wants("the filter and the position", fmt.Sprintf(`document.querySelector("[name=error_contains]")?.value === %q && scrollY === 300`, shown))

	p.eval(`document.querySelector("#retry").click()`)
	p.reads("dialog h2", "Retry")
	p.eval(`scrollTo(0, 1e6), document.querySelector("dialog button[type=submit]").click()`)
	p.reads(".deliveries [role=status]", "Scheduled a retry")
	p.wants("the result to be visible", `(({ x, y, height }) => document.elementFromPoint(x + 20, y + height / 2))(document.querySelector(".deliveries [role=status]").getBoundingClientRect())?.role === "status"`)
}

func TestClearingTheSelectionShowsAtOnceAndKeepsTheRows(t *testing.T) {
	t.Parallel()
	x := startNodes(t, localcluster.Config{Nodes: 1})
	for _, name := range []string{"billing", "orders"} {
		x.decree("participant", "put", name, "--url", x.service.url+"/"+name)
		x.submit("decision", branch(name, behaviour{FailCommits: -1}))
	}
	p := open(t, newBrowser(t), x.url(x.Nodes[0])+"/#/deliveries", desk)
	p.wants("two failing deliveries", `[...document.querySelectorAll("td.answer")].filter((e) => e.textContent.includes("503")).length === 2`)

	// One script selects a row, changes a filter and reads the result, so no response arrives in between.
	got := p.eval(`(() => {
		window.checkbox = [...document.querySelectorAll("tbody tr")].find((e) => e.textContent.includes("billing")).querySelector("input");
		checkbox.click();
		const filter = document.querySelector("[name=participant]");
		filter.value = "billing";
		filter.dispatchEvent(new Event("input", { bubbles: true }));
		return document.querySelectorAll("tbody :checked").length + " checked, " + document.querySelector("#resolve").textContent;
	})()`)
	if want := "0 checked, Resolve all matching…"; got != want {
		t.Errorf("before the list has reloaded, the web UI shows %q, want %q", got, want)
	}
	p.wants("the filtered list", `document.querySelectorAll("tbody tr").length === 1`)
	if p.eval(`checkbox.isConnected`) != true {
		t.Error("the reload replaced a row that is still listed")
	}
}

func TestDamagedAndHeldBackDeliveriesAreResent(t *testing.T) {
	t.Parallel()
	x := startNodes(t, localcluster.Config{Nodes: 1})
	poll.Until(t, "the level that keeps damaged requests", func() bool {
		status, err := x.Status(t.Context(), x.Nodes[0])
		return err == nil && status.GetLevel() == status.GetNewestLevel()
	})
	var refusedKeys sync.Map
	var refuse sync.Once
	mail := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		key := r.Header.Get("Idempotency-Key")
		refuse.Do(func() { refusedKeys.Store(key, true) })
		if _, refused := refusedKeys.Load(key); refused {
			http.Error(w, "the sender is not verified", http.StatusGone)
		}
	}))
	defer mail.Close()
	x.decree("participant", "put", "orders", "--url", x.service.url+"/orders")
	x.decree("participant", "put", "mail", "--driver", "service", "--config",
		`{"url": "`+mail.URL+`", "keeps_keys": "24h", "commit": {"post": "/send", "body": {"to": "{{payload.to}}"}, "lost": [410]}}`)
	damaged := x.submit("delivery", `mail={"to": "ann@example.com"}`)
	held := x.submit("decision", branch("orders", behaviour{FailCommits: -1, Error: "the disk is full"}), `mail={"to": "bob@example.com"}`)

	g := newGallery(t, newBrowser(t), x.url(x.Nodes[0])+"/#/tx/"+held)
	click := func(selector string) {
		g.wants(selector, `document.querySelector("`+selector+`")`)
		g.eval(`document.querySelector("` + selector + `").click()`)
	}
	confirm := func() {
		g.eval(`(() => { const { reason, typed } = document.querySelector("dialog form").elements; [reason.value, typed.value] = ["checked", "resend 1"]; })()`)
		click("dialog button[type=submit]")
	}
	g.reads(".verdict", "The delivery to mail waits until the databases have the commit. Fix orders")
	g.see("held-back")
	g.goTo("#/deliveries/mail")
	g.reads("tbody", "waits for a database")
	g.see("deliveries")
	click("[aria-label='Select " + held + "/2']")
	click("#resend")
	g.reads("dialog", "data that is not in the database")
	confirm()
	g.reads(".deliveries [role=status]", "Queued 1 delivery.")

	g.goTo("#/tx/" + damaged)
	g.reads(".verdict", "then resend or resolve the request")
	click("[aria-label='Show request of branch 1']")
	g.reads("dialog", "ann@example.com")
	g.press(escape)
	click("[aria-label='Resend branch 1']")
	click("dialog [value=DELIVERY_ACTION_RESEND_WITH_NEW_KEY]")
	g.see("resend")
	confirm()
	g.wants("a commit without damage", `document.querySelector("h1").textContent === "Committed" && !document.querySelector(".verdict")`)
}
