package webui

import (
	"encoding/json"
	"fmt"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
)

// An operator finds a stuck order by its key, and sees which participant holds it up.
func TestOrdersDuringAnOutage(t *testing.T) {
	t.Parallel()
	x := startNodes(t, localcluster.Config{Nodes: 1})
	for _, name := range []string{"orders", "payments", "shipping", "inventory-europe", "notifications"} {
		x.decree("participant", "put", name, "--url", x.service.url+"/"+name)
	}
	const oddKey = `order "it's" $1 <b>`
	done := x.submitWithKey(oddKey, "delivery",
		branch("orders", behaviour{Result: json.RawMessage(`{"id":9007199254740993,"name":"Zoë"}`)}),
		"payments={}", "shipping={}", "inventory-europe={}", "notifications={}")
	stuck := x.submitWithKey("order-4711", "decision", "orders={}", branch("notifications", behaviour{FailCommits: -1}))

	browser := newBrowser(t)
	at := func(name, hash string, check func(p *tab)) {
		t.Run(name, func(t *testing.T) { check(open(t, browser, x.url(x.Nodes[0])+"/"+hash, desk)) })
	}
	row := func(id string) string { return fmt.Sprintf(".trow[data-txid='%s'] ", id) }

	at("keys come first", "#/", func(p *tab) {
		p.reads(".tile a", "order-4711")
		p.reads(".latest .identity > :first-child", "order-4711")
		p.goTo("#/tx")
		p.reads(row(done)+".identity > :first-child", oddKey)
		p.goTo("#/tx/" + stuck)
		p.reads("h1", "order-4711: Committed, delivery pending")
	})
	at("results and labels", "#/tx/"+done, func(p *tab) {
		p.reads(".result", `{"id":9007199254740993,"name":"Zoë"}`)
		p.reads(".facts", "Total time")
		p.reads("table", "1 attempt, at +")
	})
	at("participants are not cut off", "#/tx", func(p *tab) {
		names := row(done) + ".names"
		p.reads(names, "inventory-europe, notifications")
		p.wants("every name to fit", fmt.Sprintf(`(({ scrollWidth, clientWidth }) => scrollWidth <= clientWidth)(document.querySelector(%q))`, names))
	})
	at("only the failing participant has a backlog", "#/participants", func(p *tab) {
		p.reads("#participant-notifications", "Unfinished 1 transaction")
		p.reads("#participant-orders", "Unfinished 0 transactions")
	})
}
