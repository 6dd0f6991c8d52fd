package webui

// In every state and both themes, the web UI must fit a phone's width and pass axe's accessibility
// checks.

import (
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	cdppage "github.com/chromedp/cdproto/page"
	"github.com/chromedp/chromedp"

	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

var pictures = flag.String("pictures", "", "write a picture of each state in each look into this directory")

// A gallery is a tab that is checked in each screen size and theme.
type gallery struct {
	*tab
	axe string
}

func newGallery(t testing.TB, browser ctx, url string) *gallery {
	t.Helper()
	path, err := exec.Command(root + "/scripts/axe.sh").Output()
	if err != nil {
		t.Fatalf("axe.sh: %v", err)
	}
	axe, err := os.ReadFile(strings.TrimSpace(string(path)))
	if err != nil {
		t.Fatal(err)
	}
	g := &gallery{open(t, browser, "about:blank", desk), string(axe)}
	g.run(command(cdppage.SetBypassCSP, cdppage.SetBypassCSPParams{Enabled: true}), chromedp.Navigate(url)) // axe injects styles.
	return g
}

// at opens a screen and checks it.
func (g *gallery) at(name, hash string) {
	g.t.Helper()
	g.goTo(hash)
	g.wants("something to read", `document.querySelector("main h1")?.textContent.length > 3`)
	g.see(name)
}

// see checks the current screen at desktop and phone size, in the light and the dark theme. Under
// -short it checks two of the four combinations.
func (g *gallery) see(name string) {
	g.t.Helper()
	for _, l := range []look{desk, {width: 390, height: 844, phone: true, dark: true}, night, phone} {
		if tier.Current() < tier.Verify && l.dark != l.phone && *pictures == "" {
			continue
		}
		scheme, kind := "light", "wide"
		if l.dark {
			scheme = "dark"
		}
		if l.phone {
			kind = "phone"
		}
		title := fmt.Sprintf("%s-%s-%s", name, kind, scheme)
		g.run(l.viewport(), l.colors())
		g.run(chromedp.Evaluate[chromedp.Void](`new Promise((r) => requestAnimationFrame(() => requestAnimationFrame(r)))`, chromedp.EvalAwaitPromise))
		// On a phone, innerWidth grows with overflowing content, so it cannot be the limit.
		g.wants(title+": nothing wider than the window", fmt.Sprintf(`document.documentElement.scrollWidth <= %d`, l.width))
		g.wantNothingCutOff(title, l.width)
		if *pictures != "" {
			png := g.get(chromedp.FullScreenshot(100))
			if err := os.WriteFile(filepath.Join(*pictures, title+".png"), png, 0o644); err != nil {
				g.t.Fatal(err)
			}
		}
		g.check(title)
	}
}

// wantNothingCutOff checks that no tab, control or table needs sideways scrolling to be seen.
func (p *tab) wantNothingCutOff(title string, width int) {
	p.t.Helper()
	poll.NoError(p.t, title+": nothing to be cut off", func() error {
		cut := p.eval(fmt.Sprintf(`[
			...[...document.querySelectorAll("nav a, button, input, select, .card, dialog")].filter((e) => {
				const { left, right } = e.getBoundingClientRect();
				return left < 0 || right > %d + 0.5;
			}),
			...[...document.querySelectorAll("html, nav, .scroll, .card, dialog")].filter((e) => e.scrollWidth > Math.min(e.clientWidth, %[1]d) + 1),
		].map((e) => e.outerHTML.slice(0, 120)).join("\n")`, width))
		if cut != "" {
			return fmt.Errorf("these do not fit:\n%s", cut)
		}
		return nil
	})
}

func (g *gallery) check(title string) {
	g.t.Helper()
	if g.eval(`typeof axe`) == "undefined" {
		g.run(chromedp.Evaluate[chromedp.Void](g.axe + "\n;undefined"))
	}
	var found []struct {
		ID, Help string
		Nodes    []struct {
			HTML    string
			Summary string `json:"failureSummary"`
		}
	}
	text := g.get(chromedp.Evaluate[string](`axe.run(document, { resultTypes: ["violations"] }).then((r) => JSON.stringify(r.violations))`, chromedp.EvalAwaitPromise))
	if err := json.Unmarshal([]byte(text), &found); err != nil {
		g.t.Fatal(err)
	}
	for _, v := range found {
		for _, n := range v.Nodes[:min(len(v.Nodes), 3)] {
			g.t.Errorf("%s: %s: %s\n%.300s\n%s", title, v.ID, v.Help, n.HTML, n.Summary)
		}
	}
}
