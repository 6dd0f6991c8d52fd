package webui

import (
	"fmt"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/transport/access"
	"github.com/decree-tx/decree/transport/certs"
)

// submitAs runs a transaction under a key as the holder of a token, and returns its txid.
func (x *testCluster) submitAs(token, key string, branches ...string) string {
	x.t.Helper()
	x.token = token
	defer func() { x.token = "" }()
	return x.submitWithKey(key, "decision", branches...)
}

// offers waits until the screen has exactly these buttons, in this order.
func (p *tab) offers(labels ...string) {
	p.t.Helper()
	p.wants("the buttons", fmt.Sprintf(`[...document.querySelectorAll("main button")].filter((b) => b.checkVisibility())
		.map((b) => b.textContent).join() === %q`, strings.Join(labels, ",")))
}

func TestRolesSeeOnlyTheButtonsThatTheyCanUse(t *testing.T) {
	t.Parallel()
	reader, readerAccess := access.NewToken(certs.Identity{Role: certs.Reader, Name: "grafana"})
	shop, shopAccess := access.NewToken(certs.Identity{Role: certs.Client, Name: "shop"})
	x := startNodes(t, localcluster.Config{Nodes: 3, Access: []string{readerAccess, shopAccess}})
	browser, home := newBrowser(t), x.url(x.follower())+"/"

	empty := open(t, signedIn(browser, reader), home, desk)
	empty.reads(".first", "An operator registers participants")
	empty.offers()

	x.decree("participant", "put", "orders", "--url", x.service.url+"/orders")
	damaged := x.submitAs(shop, "order-1", branch("orders", behaviour{Heuristic: "abort"}))
	x.token = shop
	active := strings.TrimSpace(x.decree("tx", "begin", "--timeout", "10m", "-q"))
	x.token = ""
	x.awaitEverywhere(active)

	screens := []struct {
		hash, loaded     string
		operator, reader []string
	}{
		{"#/tx/" + active, "Open for new branches", []string{"Copy ID", "Abort…"}, []string{"Copy ID"}},
		{"#/tx/" + damaged, "damaged", []string{"Copy ID", "Check status", "Resolve…"}, []string{"Copy ID"}},
		{"#/participants", "Unfinished", []string{"Test connection", "Remove…"}, nil},
		{"#/deliveries", "order-1", []string{"Retry all matching…", "Resend all matching…", "Redirect all matching…", "Resolve all matching…", "Show…"}, nil},
		{"#/cluster", "Applied index", []string{"Make leader…", "Remove…", "Make leader…", "Remove…"}, nil},
	}
	asOperator, asReader := open(t, browser, home, desk), open(t, signedIn(browser, reader), home, desk)
	for _, s := range screens {
		for p, want := range map[*tab][]string{asOperator: s.operator, asReader: s.reader} {
			p.goTo(s.hash)
			p.reads("main", s.loaded)
			p.offers(want...)
		}
		asReader.wants("no rows to select", `!document.querySelector("tbody input")`)
	}

	t.Run("client", func(t *testing.T) {
		p := open(t, signedIn(browser, shop), home+"#/tx/"+active, desk)
		p.offers("Copy ID", "Abort…")
		p.goTo("#/tx/" + damaged)
		p.reads("h1", "damaged")
		p.offers("Copy ID")
		if tabs := p.text("nav a"); tabs != "Overview Transactions" {
			t.Errorf("a client has the tabs %s", tabs)
		}
	})
}

func TestLimitedIdentitiesSeeTheirOwnPart(t *testing.T) {
	t.Parallel()
	shop, shopAccess := access.NewToken(certs.Identity{Role: certs.Client, Name: "shop"})
	ada, adaAccess := access.NewToken(certs.Identity{Role: certs.Operator, Name: "shop"})
	x := startNodes(t, localcluster.Config{Nodes: 1, Access: []string{
		shopAccess, adaAccess, "client/shop participants=orders,stock:catalogue max-timeout=30s", "operator/shop participants=orders", "client/* participants=*",
	}})
	for _, name := range []string{"orders", "billing"} {
		x.decree("participant", "put", name, "--url", x.service.url+"/"+name)
	}
	own := x.submitAs(shop, "order-1", "orders={}")
	shared := x.submitWithKey("refund-1", "delivery", "orders={}", branch("billing", behaviour{Heuristic: "abort"}))
	x.submitWithKey("invoice-1", "delivery", "billing={}")
	browser, home := newBrowser(t), x.url(x.Nodes[0])+"/"

	g := newGallery(t, signedIn(browser, shop), home)
	g.reads(".led", "is the leader")
	g.reads(".limits", "orders, stock (catalogue statements only)")
	g.reads(".latest", "order-1")
	g.wants("no banner or chart", `!document.querySelector("#banner p, .plot")`)
	g.see("client-overview")

	g = newGallery(t, signedIn(browser, ada), home)
	g.reads(".limits", "whole cluster")
	g.reads(".latest", "refund-1")
	g.see("limited-overview")
	g.goTo("#/tx")
	g.lists(shared, own)
	g.goTo("#/participants")
	g.offers("Test connection")
	g.goTo("#/tx/" + shared)
	g.reads(".verdict", "billing rolled back")
	g.offers("Copy ID")
	g.see("limited-transaction")
}

func TestEverythingIsOfferedWithoutAuthentication(t *testing.T) {
	t.Parallel()
	x := startPlainNodes(t, localcluster.Config{Nodes: 1})
	x.decree("participant", "put", "orders", "--url", x.service.url+"/orders")
	id := x.submit("delivery", "orders={}")
	p := open(t, signedOut(newBrowser(t)), x.url(x.Nodes[0])+"/#/participants", desk)
	p.offers("Test connection", "Remove…")
	p.goTo("#/tx")
	p.lists(id)
	p.wants("no owner column or filter", `![...document.querySelectorAll("#owner, .owner, .column-owner")].some((e) => e.checkVisibility())`)
}

func TestTransactionsAreFilteredByOwnerOnTheServer(t *testing.T) {
	tier.From(t, tier.Verify)
	t.Parallel()
	shop, shopAccess := access.NewToken(certs.Identity{Role: certs.Client, Name: "shop"})
	billing, billingAccess := access.NewToken(certs.Identity{Role: certs.Client, Name: "billing"})
	x := startNodes(t, localcluster.Config{Nodes: 1, Access: []string{shopAccess, billingAccess}})
	x.decree("participant", "put", "orders", "--url", x.service.url+"/orders")
	aborted := x.submitAs(shop, "order-1", branch("orders", behaviour{Vote: "abort"}))
	committed := x.submitAs(shop, "order-2", "orders={}")
	invoice := x.submitAs(billing, "invoice-1", "orders={}")
	browser, home := newBrowser(t), x.url(x.Nodes[0])+"/"

	for _, l := range []look{desk, phone} {
		p := open(t, browser, home+"#/tx", l)
		p.lists(invoice, committed, aborted)
		p.wants("the owners", `[...document.querySelectorAll(".list .owner")].filter((e) => e.checkVisibility()).length === 3`)
		p.run(chromedp.SendKeys(chromedp.CSS("#owner"), "client/billing"))
		p.lists(invoice)
		p.reads(".list .owner", "client/billing")
		p.goTo("#/tx/" + committed)
		p.reads(".facts", "Owner client/shop")
		p.eval(`document.querySelector(".facts a").click()`)
		p.lists(committed, aborted)
		p.goTo("#/tx?owner=client/billing&find=order-1")
		p.reads(".list", "No transactions match.")
	}

	mistyped := open(t, browser, home+"#/tx", look{width: 1280, height: 860, refused: true})
	mistyped.run(chromedp.SendKeys(chromedp.CSS("#owner"), "shop"+enter))
	mistyped.reads(".list", "use a role and a name")

	p := open(t, browser, home+"#/tx?state=aborted&at=orders&owner=client/shop", desk)
	p.lists(aborted)
	p.wants("every list request to carry every filter", `(() => {
		const lists = performance.getEntriesByType("resource").map((r) => new URL(r.name)).filter((u) => u.pathname === "/v1/transactions");
		return lists.length > 0 && lists.every(({ searchParams: q }) => q.get("states") === "STATE_ABORTED" && q.get("participant") === "orders" && q.get("owner") === "client/shop");
	})()`)

	// The node may return an empty page although there are older matches.
	p.eval(`window.refreshes = 0, window.real = fetch, window.fetch = (path, options) => path.includes("page_size=100")
		? (refreshes++, Promise.resolve(Response.json({ transactions: [], next_page_token: "more" }))) : real(path, options), true`)
	p.wants("two refreshes", `refreshes >= 2`)
	p.lists(aborted)
}
