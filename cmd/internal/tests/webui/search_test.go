package webui

import (
	"fmt"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/chromedp"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// The history is longer than a search for text reads at once. The oldest transaction is order 4711, and 350 of the
// others have the label batch=autumn.
func TestSearchInALongHistory(t *testing.T) {
	tier.From(t, tier.Verify)
	t.Parallel()
	x := startPlainNodes(t, localcluster.Config{Nodes: 1})
	x.decree("participant", "put", "ledger", "--driver", "sim", "--config", `{"success_rate": 1}`)
	x.decree("participant", "put", "payments", "--url", x.service.url+"/payments")
	const oddValue = `<b>"a"</b> b=c `
	declined, err := x.post("", "/v1/transactions", fmt.Sprintf(`{"labels": {"order": "4711", "app": "shop", "route": "POST /orders/{id}", "note": %q},
		"branches": [{"participant": "payments", "json": {"vote": "abort", "reason": "card declined"}}]}`, oddValue))
	must(t, err)
	x.fill(13_000, func(i int) string {
		if i%37 == 0 && i < 37*350 {
			return `{"batch": "autumn"}`
		}
		return fmt.Sprintf(`{"order": "n%d"}`, i%100)
	})

	browser := signedOut(newBrowser(t))
	at := func(name, hash string, story func(g *gallery)) {
		t.Run(name, func(t *testing.T) { story(newGallery(t, browser, x.url(x.Nodes[0])+"/"+hash)) })
	}
	at("text says how far it has looked", "#/tx?find=autumn", func(g *gallery) {
		g.reads(".head [role=status]", " found in the latest 10,000, back to 20")
		g.reads(".advice", "Older transactions have not been searched.")
		g.see("partial-search")
		g.run(chromedp.Click(chromedp.CSS("#older")))
		g.reads(".head [role=status]", "350 total")
		if n := strings.Count(x.decree("tx", "list", "--limit", "20000", "-o", "json"), "autumn"); n != 350 {
			g.t.Errorf("decree tx list finds %d", n)
		}
		x.fill(1, func(int) string { return `{"batch": "autumn"}` })
		g.eval(`document.activeElement.blur()`)
		g.run(chromedp.MouseEvent("mouseMoved", 1, 1)) // Rows stay in place under the pointer.
		g.reads(".head [role=status]", "351 total")
	})
	at("labels", "#/cluster", func(g *gallery) { labelSearches(g, declined, oddValue) })
	at("going back", "#/tx?state=committed&find=batch%3Dautumn", goingBack)
	at("from and to", "#/tx", func(g *gallery) { timeRange(g, x) })
	at("attempts of a key", "#/", func(g *gallery) {
		const sameKey = `["01a2a84b-c0f8-79ff-b06f-6399b70f3348", "01a2a84b-c0f9-79ff-b06f-6399b70f3348"]`
		if g.get(chromedp.Evaluate[int](`import("/ui/dom.js").then(({ short }) => new Set(`+sameKey+`.map(short)).size)`, chromedp.EvalAwaitPromise)) != 2 {
			g.t.Error("two attempts have the same short ID")
		}
	})
	at("invalid address", "#/", func(g *gallery) {
		g.mayLose(true)
		g.goTo("#/tx/100%")
		g.reads("h1", "Transaction not found")
		g.goTo("#/tx?find=100%")
		g.wants("the search", `document.querySelector("#find")?.value === "100%"`)
	})
}

// fill commits n transactions at ledger. labels returns those of each one, as JSON.
func (x *testCluster) fill(n int, labels func(i int) string) {
	x.t.Helper()
	const clients = 64
	x.web = &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: clients}}
	defer x.web.CloseIdleConnections()
	var next atomic.Int64
	var all sync.WaitGroup
	for range clients {
		all.Go(func() {
			for i := int(next.Add(1)) - 1; i < n; i = int(next.Add(1)) - 1 {
				body := fmt.Sprintf(`{"txid": %q, "timeout": "120s", "labels": %s, "branches": [{"participant": "ledger", "json": {}}]}`, newTxID(x.t), labels(i))
				poll.NoError(x.t, "a commit", func() error { _, err := x.post("", "/v1/transactions", body); return err })
			}
		})
	}
	all.Wait()
}

func labelSearches(g *gallery, declined, oddValue string) {
	g.reads("h1", "Cluster")
	g.press("/")
	g.wants("the search field", `document.activeElement.id === "find"`)
	g.eval(`document.activeElement.value = ""`) // Unlike a browser, chromedp also types the shortcut's character.
	g.press("4711")
	g.reads(".advice .label", "order=4711")
	g.see("label-hint")
	g.eval(`document.querySelector(".advice .label").click()`)
	g.lists(declined)
	g.reads(".list .why", "payments voted no: card declined.")
	g.reads(".head [role=status]", "1 total")
	g.see("label-search")

	g.goTo("#/tx?find=route%3DPOST+/orders/{id}+app%3Dshop")
	g.reads(".list .labels", "app=shop")
	g.lists(declined)
	g.eval(`[...document.querySelectorAll(".list .label")].find((e) => e.textContent === "app=shop").click()`)
	g.wants("a search for the label", `document.querySelector("#find").value === "app=shop"`)
	g.lists(declined)

	g.goTo("#/tx/" + declined)
	g.reads("p.labels", "order=4711")
	g.wants("text to stay text", `!document.querySelector("main b")`)
	g.see("labels")
	g.eval(fmt.Sprintf(`[...document.querySelectorAll("a.label")].find((e) => e.textContent === %q).click()`, "note="+oddValue))
	g.lists(declined)
}

func goingBack(g *gallery) {
	g.reads(".head [role=status]", " total")
	g.eval(`document.querySelector(".list").scrollTop = 9600`)
	for _, back := range []string{`history.back()`, `document.querySelector(".crumb a").click()`, `dispatchEvent(new KeyboardEvent("keydown", { key: "Escape" }))`} {
		g.wants("the same place", `document.querySelector(".list")?.scrollTop === 9600 && document.querySelector("[data-row='203']")`)
		g.eval(`document.querySelector("[data-row='203']").click()`)
		g.reads("h1", "Committed")
		g.eval(back + ", true")
	}
	g.wants("the same place and filters", `document.querySelector(".list")?.scrollTop === 9600 &&
		document.querySelector("#find").value === "batch=autumn" && document.querySelector("[aria-label=State]").value === "committed"`)
}

// timeRange gives three transactions txids from different minutes, and selects the second.
func timeRange(g *gallery, x *testCluster) {
	start := time.Now().Add(-10 * time.Minute).Truncate(time.Second)
	var ids []string
	for i := range 3 {
		at := fmt.Sprintf("%012x", start.Add(time.Duration(i)*time.Minute).UnixMilli())
		id, err := x.post("", "/v1/transactions", `{"txid": "`+at[:8]+"-"+at[8:]+`-7000-8000-000000000000", "branches": [{"participant": "ledger", "json": {}}]}`)
		must(g.t, err)
		ids = append(ids, id)
	}
	g.reads(".range", "From")
	g.run(command(emulation.SetTimezoneOverride, emulation.SetTimezoneOverrideParams{TimezoneID: "Asia/Tokyo"}))
	for field, at := range map[string]time.Time{"since": start.Add(time.Minute), "until": start.Add(2 * time.Minute)} {
		local := at.In(time.FixedZone("JST", 9*3600)).Format("2006-01-02T15:04:05")
		g.eval(fmt.Sprintf(`(() => { const f = document.getElementById(%q); f.value = %q; f.dispatchEvent(new Event("change")); })()`, field, local))
	}
	g.lists(ids[1])
	g.run(chromedp.Reload())
	g.lists(ids[1])
}
