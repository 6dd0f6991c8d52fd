package webui

// In each state, the web UI must say what the command line says.

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/transport/access"
	"github.com/decree-tx/decree/transport/certs"
)

func TestWebUIAgreesWithTheCommandLine(t *testing.T) {
	t.Parallel()
	shop, shopAccess := access.NewToken(certs.Identity{Role: certs.Client, Name: "shop"})
	x := startNodes(t, localcluster.Config{Nodes: 3, Access: []string{shopAccess}})
	for _, name := range []string{"orders", "payments"} {
		x.decree("participant", "put", name, "--url", x.service.url+"/"+name)
	}
	browser := newBrowser(t)
	at := func(name string, story func(*gallery, *testCluster)) {
		t.Run(name, func(t *testing.T) { story(newGallery(t, browser, x.url(x.follower())+"/"), x) })
	}
	at("idle service", stoppedIdleService)
	at("decline", declineWithFailingAbort)
	at("pause and abort", func(g *gallery, x *testCluster) { pauseAndOperatorAbort(g, x, shop) })
}

var ages = regexp.MustCompile(`\b(\d+[hms])+\b`)

// agrees waits until an element has the first line of a command, apart from the ages in it, and returns that line.
func (p *tab) agrees(x *testCluster, selector string, command ...string) (line string) {
	p.t.Helper()
	poll.NoError(p.t, selector+" to agree with decree "+strings.Join(command, " "), func() error {
		out, _ := x.try(command...) // A problem is reported as an exit code.
		line, _, _ = strings.Cut(out, "\n")
		if shown := p.text(selector); line == "" || !strings.Contains(ages.ReplaceAllString(shown, ""), ages.ReplaceAllString(line, "")) {
			return fmt.Errorf("the web UI says %q, and the command %q", shown, line)
		}
		return nil
	})
	return line
}

// post calls the HTTP API of the first node, and returns the txid in its answer, if any.
func (x *testCluster) post(token, path, body string) (txid string, err error) {
	req, err := http.NewRequest(http.MethodPost, x.url(x.Nodes[0])+path, strings.NewReader(body))
	if err != nil {
		return "", err
	}
	if token != "" {
		req.Header.Set("Authorization", "Bearer "+token)
	}
	res, err := x.web.Do(req)
	if err != nil {
		return "", err
	}
	defer res.Body.Close()
	text, err := io.ReadAll(res.Body)
	if err != nil || res.StatusCode >= http.StatusMultipleChoices {
		return "", fmt.Errorf("%s: %s %s (%v)", path, res.Status, text, err)
	}
	var answer struct{ Txid string }
	err = json.Unmarshal(text, &answer)
	return answer.Txid, err
}

func wantIn(t testing.TB, text string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(strings.Join(strings.Fields(text), " "), part) {
			t.Errorf("%q is missing from:\n%s", part, text)
		}
	}
}

// stoppedIdleService stops a gRPC participant that no transaction has used.
func stoppedIdleService(g *gallery, x *testCluster) {
	idle := x.serve("sim")
	x.decree("participant", "put", "idle", "--target", idle.Address())
	g.goTo("#/")
	g.reads(".summary", "All is well.")
	wantIn(g.t, x.decree("status"), "All is well.")
	g.see("all-well")
	g.goTo("#/participants")
	g.reads("#participant-idle .health", "Reachable")

	must(g.t, idle.Kill())
	g.reads("#participant-idle .health", "Unreachable idle is unreachable") // No command has run since the stop.
	wantIn(g.t, g.agrees(x, "#banner", "status"), "idle is unreachable")
	g.run(chromedp.Click(chromedp.CSS("#check-idle")))
	g.wants("a failed test with its time", `/^Tested at \d\d:\d\d:\d\d\. Connection failed/.test(document.querySelector("#participant-idle [role=status]")?.textContent)`)
	g.wants("no green sign", `!document.querySelector("#participant-idle .good")`)
	g.see("idle-stopped")
	g.goTo("#/")
	g.reads("#banner", "idle is unreachable")
	g.wants("no summary", `document.querySelector(".summary")?.textContent === ""`)

	must(g.t, idle.Start())
	g.reads(".summary", "All is well.")
}

// declineWithFailingAbort has one participant decline after another has prepared, which then rejects the abort.
func declineWithFailingAbort(g *gallery, x *testCluster) {
	id, err := x.post(operatorToken, "/v1/transactions:begin", `{"timeout": "600s", "labels": {"order": "4711", "app": "shop"}}`)
	must(g.t, err)
	_, err = x.post(operatorToken, "/v1/transactions/"+id+":enlist", `{"prepare": true, "branch": {"participant": "orders", "json": {"fail_aborts": true}}}`)
	must(g.t, err)
	_, err = x.post(operatorToken, "/v1/transactions/"+id+":enlist", `{"prepare": true, "branch": {"participant": "payments", "json": {"vote": "abort", "reason": "card declined"}}}`)
	wantIn(g.t, fmt.Sprint(err), "card declined")

	const headline = "payments voted no: card declined. orders has not confirmed the abort decided "
	g.goTo("#/tx/" + id)
	g.reads(".verdict", "Fix orders")
	if line := g.agrees(x, ".verdict", "tx", "show", id); !strings.HasPrefix(line, headline) {
		g.t.Errorf("the verdict is %q", line)
	}
	g.see("declined")
	g.goTo("#/tx")
	g.reads(".list .why", headline)
	g.see("declined-list")
	x.service.heal()
	g.wants("only the reason", `document.querySelector(".list .why")?.textContent === "payments voted no: card declined."`)
}

// pauseAndOperatorAbort checks the names and reasons from the audit trail, also after the leader has died.
func pauseAndOperatorAbort(g *gallery, x *testCluster, shop string) {
	id, err := x.post(shop, "/v1/transactions:begin", `{"timeout": "600s"}`)
	must(g.t, err)
	own, err := x.post(shop, "/v1/transactions:begin", `{"timeout": "600s"}`)
	must(g.t, err)
	x.decree("tx", "abort", id, "--reason", "it holds a lock")
	_, err = x.post(shop, "/v1/transactions/"+own+":abort", `{"reason": "it holds a lock"}`)
	must(g.t, err)
	x.decree("participant", "pause", "payments", "--reason", "restore, ticket <b>4711</b>")

	check := func() {
		g.goTo("#/tx/" + id)
		g.reads(".verdict", "operator/ada aborted the transaction: it holds a lock.")
		g.agrees(x, ".verdict", "tx", "show", id)
		g.goTo("#/tx")
		g.reads(fmt.Sprintf("[data-txid='%s'] .why", id), "operator/ada aborted the transaction")
		g.reads(fmt.Sprintf("[data-txid='%s'] .why", own), "The transaction was aborted on request")
		g.goTo("#/tx?find=operator/ada+aborted")
		g.lists(id)

		g.goTo("#/participants")
		g.reads("#participant-payments .health", "UTC by operator/ada: restore, ticket <b>4711</b>.")
		status, _ := x.try("status")
		wantIn(g.t, status, strings.TrimPrefix(g.text("#participant-payments .health"), "Paused "), "payments is paused for maintenance. It was paused at 20")
		wantIn(g.t, x.decree("participant", "show", "payments"), "paused since 20", "paused by operator/ada", "pause reason restore, ticket <b>4711</b>")
	}
	check()
	g.see("paused")

	x.token = shop // A client may not read the audit trail.
	wantIn(g.t, x.decree("tx", "show", id), "The transaction was aborted on request: it holds a lock.")
	x.token = ""

	leader := x.leader()
	g.mayLose(true)
	g.run(chromedp.Navigate(x.url(x.Others(leader)[0]) + "/?"))
	must(g.t, leader.Kill())
	x.leader()
	check()
}
