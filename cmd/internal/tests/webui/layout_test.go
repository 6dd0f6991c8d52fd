package webui

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/participanttest/brokers"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/transport/access"
	"github.com/decree-tx/decree/transport/certs"
)

// Every text that a user chooses is long and has no spaces here.
func TestLongTextFitsEveryScreen(t *testing.T) {
	t.Parallel()
	long := func(start string, n int) string { return start + strings.Repeat("0123456789", n)[:n-len(start)] }
	team, teamAccess := access.NewToken(certs.Identity{Role: certs.Operator, Name: long("team", 60)})
	x := startNodes(t, localcluster.Config{Nodes: 1, Access: []string{teamAccess}})
	name, failure := long("billing", 60), long("<b>failure</b>", 1500)
	x.token = team
	x.decree("participant", "put", name, "--url", x.service.url+"/"+long("path", 200), "--reason", long("reason", 300))
	x.decree("participant", "put", "orders", "--url", x.service.url+"/orders")
	x.decree("participant", "put", "events", "--driver", "nats", "--config", `{"servers": ["`+brokers.NATS(t, "").Address+`"]}`)
	x.submitAs(team, "order-4711", `events={"destination": "orders.paid", "key": "`+long("<i>customer</i>", 1000)+`", "body": 1}`)
	stuck := x.submitAs(team, long("<u>key</u>", 200), branch("orders", behaviour{Result: json.RawMessage(`"` + long("result", 900) + `"`)}), branch(name, behaviour{FailCommits: -1, Detail: failure}))
	damaged := x.submitAs(team, "order-4712", branch("orders", behaviour{Heuristic: "abort", Detail: failure}))
	aborted := x.submitAs(team, "order-4713", branch("orders", behaviour{Vote: "abort", Reason: failure}))

	labelled, err := x.post(team, "/v1/transactions", fmt.Sprintf(`{"labels": {%q: %q, "order": "4714"}, "branches": [{"participant": "orders", "json": {}}]}`, long("name", 64), long("<u>value</u>", 256)))
	must(t, err)

	g := newGallery(t, signedIn(newBrowser(t), team), x.url(x.Nodes[0]))
	fits := func(screen string) {
		for _, width := range []int{320, 730, 1030} {
			g.run(look{width: width, height: 800}.viewport())
			g.wantNothingCutOff(fmt.Sprintf("%s at %d px", screen, width), width)
		}
		g.see("long-" + screen)
		g.wants("text to stay text", `!document.querySelector("body :is(b, i, u)")`)
	}
	for _, s := range []struct{ screen, hash, loaded string }{
		{"overview", "#/", "<b>failure</b>"},
		{"list", "#/tx", "<b>failure</b>"},
		{"stuck", "#/tx/" + stuck, "<b>failure</b>"},
		{"damaged", "#/tx/" + damaged, "damaged"},
		{"aborted", "#/tx/" + aborted, "voted no"},
		{"labelled", "#/tx/" + labelled, "<u>value</u>"},
		{"participants", "#/participants", "<b>failure</b>"},
		{"cluster", "#/cluster", "reason0123"},
		{"deliveries", "#/deliveries", "Ordering key <i>customer</i>"},
	} {
		g.goTo(s.hash)
		g.reads("main", s.loaded)
		fits(s.screen)
	}
	g.wants("the tabs on one line at 390 px", `new Set([...document.querySelectorAll("nav a")].map((a) => a.offsetTop)).size === 1`)
	g.eval(`document.querySelector("tbody button").click()`)
	g.reads("dialog", "<b>failure</b>")
	fits("request")
}

func TestDamageStandsOutFromADelay(t *testing.T) {
	tier.From(t, tier.Verify)
	t.Parallel()
	x := newTestCluster(t)
	home := x.leader()
	delayed := x.submit("decision", branch("payments", behaviour{FailCommits: -1}))
	p := open(t, newBrowser(t), x.url(home), desk)
	const background = `getComputedStyle(document.querySelector("#banner p")).backgroundColor`
	p.reads("#banner", "payments")
	p.wants("no label on a delay", `!document.querySelector(".damage-label")`)
	delay := p.eval(background)

	id := x.submit("delivery", branch("shipping", behaviour{Heuristic: "abort"}))
	p.reads("#banner", "DAMAGE shipping rolled back")
	if p.eval(background) == delay {
		t.Errorf("damage and a delay both have the background %v", delay)
	}

	// The server ranks a node that is down first, but that must not hide the damage.
	must(t, x.Others(home)[0].Kill())
	p.reads("#banner p:last-child", "before another one fails")
	p.reads("#banner p:first-child", "DAMAGE shipping rolled back")
	p.goTo("#/tx/" + id)
	p.reads(".verdict.damage", "DAMAGE shipping rolled back")
	p.wants("the damage only once", `!document.querySelector("#banner .damage")`)
	p.goTo("#/tx/" + delayed)
	p.reads("#banner", "DAMAGE shipping rolled back")
}

// The broker has no stream for the messages, so it rejects all of them.
func TestAParticipantLeadsToItsFailingDeliveries(t *testing.T) {
	tier.From(t, tier.Verify)
	t.Parallel()
	x := startNodes(t, localcluster.Config{Nodes: 1})
	x.decree("participant", "put", "orders", "--url", x.service.url+"/orders")
	x.decree("participant", "put", "events", "--driver", "nats", "--config", `{"servers": ["`+brokers.NATS(t, "").Address+`"]}`)
	x.submitWithKey("order-4711", "decision", branch("orders", behaviour{FailCommits: -1}))
	message := func(key string) string { return `{"destination": "orders.paid", "key": "` + key + `", "body": 1}` }
	x.submitWithKey("batch-1", "decision", `events={"messages": [`+strings.Join([]string{message("d"), message("c"), message("b"), message("a")}, ",")+`]}`)
	for i := range 87 {
		x.decree("tx", "submit", "--wait", "decision", "--key", fmt.Sprint("paid-", i), "--branch", "events="+message(fmt.Sprint("customer-", i%5)))
	}

	g := newGallery(t, newBrowser(t), x.url(x.Nodes[0])+"/#/participants")
	g.reads("#participant-orders", "1 failing delivery")
	g.reads("#participant-events", "88 failing deliveries")
	g.see("failing-participants")
	g.eval(`document.querySelector("#participant-events .stalled a").click()`)
	g.wants("the first page", `document.querySelectorAll("tbody tr").length === 50`)
	g.reads("tbody tr:first-child", "batch-1")
	g.reads("tbody tr:first-child", "Ordering keys a, b, c and 1 more")
	g.reads("tbody tr:nth-child(2)", "paid-0")
	g.reads("tbody tr:nth-child(2)", "Ordering key customer-0")
	g.see("failing-deliveries")
	g.eval(`document.querySelector("#Next").click()`)
	g.wants("the other 38", `document.querySelectorAll("tbody tr").length === 38`)
}
