package page

import (
	"strings"
	"testing"

	"github.com/chromedp/chromedp"

	"github.com/decree-tx/decree/cmd/internal/harness/testcluster"
)

func TestDeliveriesAreResolvedInBulk(t *testing.T) {
	t.Parallel()
	x := startNodes(t, testcluster.Config{Nodes: 1})
	x.decree("participant", "put", "billing", "--url", x.service.url+"/billing")
	for range 3 {
		x.submit("decision", branch("billing", behaviour{FailCommits: -1}))
	}
	p := open(t, newBrowser(t), x.url(x.Nodes[0])+"/#/deliveries/billing", desk)
	p.wants("three failing deliveries", `[...document.querySelectorAll("td.answer")].filter((e) => e.textContent.includes("503")).length === 3`)
	p.run(chromedp.Click("#redirect"))
	p.reads("dialog h2", "Redirect 3")
	p.run(chromedp.SendKeys("dialog input[name=from]", "old"), chromedp.SendKeys("dialog input[name=to]", "new"), chromedp.Click("dialog button[type=submit]"))
	p.reads(".deliveries [role=status]", "only messages can be redirected")
	resolve := func(n string) {
		p.run(chromedp.Click("#resolve"))
		p.reads("dialog h2", "Resolve "+n)
		p.eval(strings.ReplaceAll(`(() => {
			const { as, reason, typed } = document.querySelector("dialog form").elements;
			[as.value, reason.value, typed.value] = ["DELIVERY_ACTION_RESOLVE_AS_DECIDED", "done by hand", "resolve N"];
			return true;
		})()`, "resolve N", "resolve "+n))
		p.run(chromedp.Click("dialog button[type=submit]"))
		p.reads(".deliveries [role=status]", "Resolved "+n)
	}
	p.run(chromedp.Click("tbody tr:first-child input"))
	p.reads("#resolve", "Resolve 1 delivery")
	resolve("1")
	p.reads("#resolve", "Resolve all matching")
	resolve("2")
	p.wants("an empty list", `document.querySelector(".deliveries .empty")`)
}
