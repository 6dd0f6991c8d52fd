package webui

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"sync"
	"testing"
	"time"

	"github.com/chromedp/cdproto/cdp"
	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/cdproto/log"
	cdppage "github.com/chromedp/cdproto/page"
	"github.com/chromedp/cdproto/runtime"
	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"

	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/transport/client"
)

// A tab is a page in a real browser, with the errors that it has reported.
type tab struct {
	t   testing.TB
	ctx context.Context

	mu         sync.Mutex
	complaints []string
	offline    bool // a node is down on purpose: requests may fail
}

// newBrowser starts the browser that CHROMIUM names, or one from the PATH.
func newBrowser(t testing.TB) context.Context {
	t.Helper()
	path := os.Getenv("CHROMIUM")
	// Debian's script on the PATH does not exec the headless shell, which would then outlive the test.
	for _, name := range []string{"/usr/lib/chromium/chromium-headless-shell", "chromium", "chromium-browser", "google-chrome"} {
		if path == "" {
			path, _ = exec.LookPath(name)
		}
	}
	if path == "" {
		t.Fatal("Chromium is not installed; run scripts/chromium.sh")
	}
	options := append(chromedp.DefaultExecAllocatorOptions[:],
		chromedp.ExecPath(path), chromedp.NoSandbox, // It loads only the test's pages.
		chromedp.Flag("disable-dev-shm-usage", true),
		chromedp.Flag("force-color-profile", "srgb"), chromedp.Flag("ignore-certificate-errors", true), chromedp.Flag("hide-scrollbars", false))
	ctx, cancel := chromedp.NewExecAllocator(context.Background(), options...)
	t.Cleanup(cancel)
	quiet := func(string, ...any) {} // chromedp logs an error for each event type that it does not know.
	ctx, cancel = chromedp.NewContext(ctx, chromedp.WithErrorf(quiet))
	t.Cleanup(cancel)
	if err := chromedp.Do(ctx); err != nil {
		t.Fatalf("start %s: %v", path, err)
	}
	return ctx
}

type look struct {
	width, height int
	dark, phone   bool
	refused       bool // requests may fail
}

func (l look) viewport() step {
	return command(emulation.SetDeviceMetricsOverride,
		emulation.SetDeviceMetricsOverrideParams{Width: int64(l.width), Height: int64(l.height), DeviceScaleFactor: 1, Mobile: l.phone})
}

func (l look) colors() step {
	scheme := "light"
	if l.dark {
		scheme = "dark"
	}
	return command(emulation.SetEmulatedMedia,
		emulation.SetEmulatedMediaParams{Features: []*emulation.MediaFeature{{Name: "prefers-color-scheme", Value: scheme}}})
}

var (
	desk  = look{width: 1280, height: 860}
	night = look{width: 1280, height: 860, dark: true}
	phone = look{width: 390, height: 844, phone: true}
)

type tokenKey struct{}

// signedIn returns the same browser, but its new tabs start with this token.
func signedIn(browser context.Context, token string) context.Context {
	return context.WithValue(browser, tokenKey{}, token)
}

// signedOut returns the same browser, but its new tabs start without a token.
func signedOut(browser context.Context) context.Context { return signedIn(browser, "") }

// open opens a tab that is by default signed in as an operator. The test fails if the tab reports an
// error.
func open(t testing.TB, browser context.Context, url string, l look) *tab {
	t.Helper()
	ctx, cancel := chromedp.NewContext(browser)
	t.Cleanup(cancel)
	ctx, cancel = context.WithTimeout(ctx, 10*time.Minute)
	t.Cleanup(cancel)
	p := &tab{t: t, ctx: ctx, offline: l.refused}
	must(t, chromedp.Listen(ctx, p.hear))
	var signIn string
	token, chosen := browser.Value(tokenKey{}).(string)
	if !chosen {
		token = operatorToken
	}
	if token != "" {
		signIn = fmt.Sprintf(`if (location.host) sessionStorage.setItem("token", %q);`, token)
	}
	p.run(
		command(runtime.Enable, cdp.Empty{}), command(log.Enable, cdp.Empty{}),
		l.viewport(), l.colors(),
		command(emulation.SetTouchEmulationEnabled, emulation.SetTouchEmulationEnabledParams{Enabled: l.phone}),
		// The tab gets key presses even if others are open.
		command(emulation.SetFocusEmulationEnabled, emulation.SetFocusEmulationEnabledParams{Enabled: true}),
		command(cdppage.AddScriptToEvaluateOnNewDocument, cdppage.AddScriptToEvaluateOnNewDocumentParams{Source: signIn + `
			window.violations = [];
			addEventListener("securitypolicyviolation", (e) => window.violations.push(e.violatedDirective + " " + e.blockedURI + " " + e.sample));`}),
		chromedp.Navigate(url))
	t.Cleanup(p.wantNoErrors)
	return p
}

func (p *tab) hear(event any) {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch e := event.(type) {
	case *runtime.EventExceptionThrown:
		p.complaints = append(p.complaints, "exception: "+(&chromedp.ExceptionError{ExceptionDetails: e.ExceptionDetails}).Error())
	case *runtime.EventConsoleAPICalled:
		if e.Type == runtime.ConsoleAPICalledTypeError || e.Type == runtime.ConsoleAPICalledTypeWarning || e.Type == runtime.ConsoleAPICalledTypeAssert {
			p.complaints = append(p.complaints, fmt.Sprintf("console.%s: %s", e.Type, e.Args[0].Value))
		}
	case *log.EventEntryAdded:
		if e.Entry.Level == log.EntryLevelError && !(p.offline && e.Entry.Source == log.EntrySourceNetwork) {
			p.complaints = append(p.complaints, fmt.Sprintf("%s: %s %s", e.Entry.Source, e.Entry.Text, e.Entry.URL))
		}
	}
}

// wantNoErrors checks that there was no exception, logged error or Content Security Policy violation.
func (p *tab) wantNoErrors() {
	violations, err := chromedp.Run(p.ctx, chromedp.Evaluate[[]string]("window.violations"))
	if err != nil {
		p.t.Errorf("the tab does not answer at its end: %v", err)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, v := range append(p.complaints, violations...) {
		p.t.Errorf("the page complains: %s", v)
	}
}

func (p *tab) mayLose(requests bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.offline = requests
}

// A step is an action without a result.
type step = chromedp.Action[chromedp.Void]

// command returns a step that sends a command of the DevTools protocol.
func command[P, R any](c cdp.Command[P, R], params P) step {
	return chromedp.Func(func(ctx context.Context, target *chromedp.Target) error {
		_, err := cdp.Call(ctx, target, c, params)
		return err
	})
}

func (p *tab) run(steps ...step) {
	p.t.Helper()
	p.get(chromedp.Steps(steps...))
}

// get returns the result of an action, or fails the test.
func (p *tab) get[T any](action chromedp.Action[T]) T {
	p.t.Helper()
	result, err := chromedp.Run(p.ctx, action)
	if err != nil {
		p.t.Fatal(err)
	}
	return result
}

// text returns an element's visible text on one line.
func (p *tab) text(selector string) string {
	p.t.Helper()
	return p.get(chromedp.Evaluate[string](fmt.Sprintf(`[...document.querySelectorAll(%q)].map((e) => e.innerText ?? e.textContent).join(" ").replace(/\s+/g, " ")`, selector)))
}

func (p *tab) eval(script string) any {
	p.t.Helper()
	return p.get(chromedp.Evaluate[any](script))
}

// wants waits until a JavaScript expression is true.
func (p *tab) wants(what, script string) {
	p.t.Helper()
	poll.NoError(p.t, what, func() error {
		if p.eval("Boolean("+script+")") == true {
			return nil
		}
		return pageError{p, script}
	})
}

// pageError reports a condition that is false. It reads the web UI only when it is printed, so
// that polling stays cheap.
type pageError struct {
	tab    *tab
	script string
}

func (e pageError) Error() string {
	return fmt.Sprintf("%s is false; the page says: %.1500s", e.script, e.tab.text("body"))
}

// reads waits until an element shows the words.
func (p *tab) reads(selector, words string) {
	p.t.Helper()
	p.wants(fmt.Sprintf("%q in %s", words, selector),
		fmt.Sprintf(`[...document.querySelectorAll(%q)].some((e) => (e.innerText ?? e.textContent).replace(/\s+/g, " ").includes(%q))`, selector, words))
}

func (p *tab) press(keys ...string) {
	p.t.Helper()
	for _, k := range keys {
		p.run(chromedp.KeyEvent(k))
	}
}

func (p *tab) goTo(hash string) {
	p.t.Helper()
	p.eval(fmt.Sprintf("location.hash = %q", hash))
}

// shot takes a screenshot of the window.
func (p *tab) shot() []byte {
	p.t.Helper()
	return p.get(chromedp.CaptureScreenshot())
}

const (
	escape = kb.Escape
	enter  = kb.Enter
	tabKey = kb.Tab
	end    = kb.End
)

// newTxID returns a UUIDv7 with the current time.
func newTxID(t testing.TB) string {
	t.Helper()
	id, err := client.NewTxID()
	must(t, err)
	return id
}

// ctx is a browser.
type ctx = context.Context
