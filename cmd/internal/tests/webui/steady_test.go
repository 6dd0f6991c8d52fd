package webui

// Live updates must not disturb the user's input. A click that spans an update still counts, even if
// the node fails meanwhile, and the focus and the selection do not move.

import (
	"fmt"
	"strings"
	"testing"

	"github.com/chromedp/cdproto/input"
	"github.com/chromedp/chromedp"

	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

func TestLiveUpdatesKeepClicksFocusAndSelection(t *testing.T) {
	tier.From(t, tier.Verify)
	t.Parallel()
	x := newTestCluster(t)
	x.traffic("50")
	poll.Until(t, "the load to begin", func() bool {
		return strings.Contains(x.body(x.url(x.leader())+"/v1/transactions?participant=archive&page_size=1"), "txid")
	})
	s := tell(x)
	home := x.leader()
	p := open(t, newBrowser(t), x.url(home)+"/#/tx/"+s.pending, look{width: 1280, height: 1200})
	p.eval(`performance.setResourceTimingBufferSize(1e6)`)
	updates := func(n int) {
		t.Helper()
		p.eval(`window.from = performance.getEntriesByType("resource").length`)
		for range n {
			p.wants("an update", `performance.getEntriesByType("resource").length > window.from`)
			p.eval(`window.from++`)
		}
	}

	p.reads("table", "HTTP 503")
	p.eval(`(() => {
		const error = [...document.querySelectorAll("td .detail")].find((e) => e.textContent.includes("HTTP 503"));
		getSelection().selectAllChildren(error);
		document.querySelector("[aria-label='Resolve branch 2']").focus();
	})()`)
	minute, presses := 60, 40 // There is one update each second.
	if tier.Current() < tier.Verify {
		minute, presses = 5, 5
	}
	updates(minute)
	p.wants("the selected error", `getSelection().toString().includes("HTTP 503")`)
	p.wants("the focus", `document.activeElement.getAttribute("aria-label") === "Resolve branch 2"`)

	// press holds the button down, and returns a function that releases it.
	const resolve = "[aria-label='Resolve branch 2']"
	press := func() (release func()) {
		t.Helper()
		type point struct{ X, Y float64 }
		var at point
		mouse := func(kind input.DispatchMouseEventType, held int64) step {
			return command(input.DispatchMouseEvent,
				input.DispatchMouseEventParams{Type: kind, X: at.X, Y: at.Y, Button: input.MouseButtonLeft, Buttons: held, ClickCount: 1})
		}
		for p.eval(fmt.Sprintf(`document.querySelector(%q).matches(":active")`, resolve)) != true { // an update may move it first
			at = p.get(chromedp.Evaluate[point](fmt.Sprintf(`(() => { const b = document.querySelector(%q).getBoundingClientRect(); return { x: b.x + b.width / 2, y: b.y + b.height / 2 }; })()`, resolve)))
			p.run(mouse(input.DispatchMouseEventTypeMousePressed, 1))
		}
		return func() { t.Helper(); p.run(mouse(input.DispatchMouseEventTypeMouseReleased, 0)) }
	}
	// During a press the web UI fetches at most once, possibly before this check, but the stream continues.
	p.run(chromedp.Evaluate[chromedp.Void](`import("/ui/live.js").then((m) => { window.live = m.live; })`, chromedp.EvalAwaitPromise))
	for range presses {
		release := press()
		p.eval(`window.pressed = performance.now()`)
		p.wants("a second of updates", `window.live.at > window.pressed + 1000`)
		release()
		p.reads("dialog", "Resolve branch 2")
		p.press(escape)
		p.wants("no dialog", `!document.querySelector("dialog")`)
	}

	for screen, name := range map[string]string{"#/participants": "#check-ledger", "#/tx": ".list .trow", "#/cluster": "article.node button"} {
		p.goTo(screen)
		p.wants(name, `document.querySelector("`+name+`")`)
		p.eval(`(window.held = document.querySelector("` + name + `")).focus()`)
		updates(4)
		p.wants("the focus on "+screen, `document.activeElement === window.held`)
	}

	// The banner's new text would move the button, and its participant cannot be queried.
	p.goTo("#/tx/" + s.pending)
	p.wants("the button", fmt.Sprintf("document.querySelector(%q)", resolve))
	release := press()
	p.mayLose(true)
	watches := `performance.getEntriesByName(location.origin + "/v1/live:watch?history=true&checks=true").length`
	before := p.eval(watches)
	must(t, home.Kill())
	p.wants("the loss to be noticed", fmt.Sprintf("%s > %v + 1", watches, before))
	release()
	p.reads("dialog", "Resolve branch 2")
	p.reads("#banner", "Lost the connection to this node.")
}
