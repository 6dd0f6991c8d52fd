package webui

// If a node requires authentication, the web UI shows nothing until the user signs in. A reader can only
// view, an operator can also act, and the token stays in the tab.

import (
	"crypto/tls"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"

	"github.com/decree-tx/decree/cmd/internal/harness/testcluster"
	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// securedNode is one node with TLS, and its users' tokens.
type securedNode struct {
	url              string
	reader, operator string
	shell            func(commands string) string // as an operator
	issue            func(lifetime string)        // gives the node another certificate
}

func newSecuredNode(t *testing.T) securedNode {
	bin, dir := decreeBinary(t), t.TempDir()
	decree := func(env []string, args ...string) string {
		t.Helper()
		cmd := exec.Command(bin, args...)
		cmd.Dir, cmd.Env = dir, append(localcluster.Environment(), env...)
		cmd.Stderr = os.Stderr
		out, err := cmd.Output()
		if err != nil {
			t.Fatalf("decree %s: %v\n%s", strings.Join(args, " "), err, out)
		}
		return string(out)
	}
	decree(nil, "cert", "ca")
	issue := func(lifetime string) {
		t.Helper()
		decree(nil, "cert", "issue", "node", "n1", "--replace", "--lifetime", lifetime)
	}
	decree(nil, "cert", "issue", "node", "n1=127.0.0.1,localhost")
	issue("1h")
	c := securedNode{issue: issue}
	var lines []string
	for role, token := range map[string]*string{"reader": &c.reader, "operator": &c.operator} {
		var line string
		for _, word := range strings.FieldsFunc(decree(nil, "token", "create", role, "ada"), func(r rune) bool { return r == '\n' }) {
			word = strings.TrimSpace(word)
			switch {
			case strings.HasPrefix(word, role+"/ada"):
				line = word
			case !strings.Contains(word, " ") && len(word) > 20:
				*token = word
			}
		}
		if line == "" || *token == "" {
			t.Fatalf("no line, or no token, for %s", role)
		}
		lines = append(lines, line)
	}
	access := filepath.Join(dir, "access")
	if err := os.WriteFile(access, []byte(strings.Join(lines, "\n")+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	certs := filepath.Join(dir, "certs")
	node := testcluster.Start(t, decreeBinary(t), localcluster.Config{Nodes: 1, Args: []string{
		"--access-file", access, "--tls-ca", filepath.Join(certs, "ca.pem"),
		"--tls-cert", filepath.Join(certs, "node-n1.pem"), "--tls-key", filepath.Join(certs, "node-n1.key"),
	}}).Nodes[0]
	c.url = "https://" + node.HTTP
	blind := &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}}
	poll.Until(t, "a leader", func() bool {
		res, err := blind.Get(c.url + "/readyz")
		if err != nil {
			return false
		}
		res.Body.Close()
		return res.StatusCode == http.StatusOK
	})
	operator := []string{"DECREE_TOKEN=" + c.operator, "DECREE_CA=" + filepath.Join(certs, "ca.pem"), "DECREE_ENDPOINTS=" + node.Endpoint}
	decree(operator, "participant", "put", "ledger", "--driver", "sim", "--config", `{"success_rate": 1}`)
	c.shell = func(commands string) string {
		cmd := exec.Command("sh", "-ec", commands)
		cmd.Env = append(append(localcluster.Environment(), operator...), "PATH="+filepath.Dir(bin)+":"+os.Getenv("PATH"))
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("%s: %v\n%s", commands, err, out)
		}
		return string(out)
	}
	return c
}

func (p *tab) signIn(token string) {
	p.t.Helper()
	p.reads("#tools button", "Sign in")
	p.run(chromedp.Evaluate[chromedp.Void](`[...document.querySelectorAll("#tools button")].find((b) => b.textContent === "Sign in").click()`),
		chromedp.WaitVisible(chromedp.CSS("dialog input")), chromedp.SetValue(chromedp.CSS("dialog input"), token),
		chromedp.Click(chromedp.CSS("dialog button.primary")))
}

func TestSignIn(t *testing.T) {
	t.Parallel()
	c := newSecuredNode(t)
	browser := signedOut(newBrowser(t))
	p := open(t, browser, c.url+"/#/participants", look{width: 1280, height: 800, refused: true})
	p.reads("#banner", "Sign in to see this cluster.")
	p.reads("main h1", "Sign in")
	p.wants("nothing of the cluster", `!document.body.textContent.includes("ledger")`)
	g := newGallery(t, browser, c.url+"/#/participants")
	g.mayLose(true)
	g.reads("main h1", "Sign in")
	g.see("signed-out")
	g.run(chromedp.Click(chromedp.CSS("main button")))
	g.reads("dialog", "Token")
	g.see("sign-in")

	signIn := p.signIn
	signIn("decree_not_a_token_of_anybody_here")
	p.reads("dialog .wrong", "unknown token")
	p.press(escape)
	p.wants("no dialog", `!document.querySelector("dialog")`)

	remove := func() {
		p.reads("article", "ledger")
		p.run(chromedp.Click(chromedp.CSS("#remove-ledger")), chromedp.SendKeys(chromedp.CSS("dialog input[name=reason]"), "a test"),
			chromedp.SendKeys(chromedp.CSS("dialog input[name=typed]"), "ledger"), chromedp.Click(chromedp.CSS("dialog button.danger")))
	}
	signIn(c.reader)
	p.reads("article", "ledger")
	p.reads("#tools", "reader/ada")
	p.wants("no dialog and no button", `!document.querySelector("dialog, main button")`)
	p.wants("the token in this tab only", `document.cookie === "" && !JSON.stringify(localStorage).includes("token") && sessionStorage.getItem("token").length > 20`)

	p.run(chromedp.Evaluate[chromedp.Void](`[...document.querySelectorAll("#tools button")].find((b) => b.textContent === "Sign out").click()`))
	p.reads("#banner", "Sign in to see this cluster.")
	p.wants("no token", `sessionStorage.getItem("token") === null`)
	signIn(c.operator)
	remove()
	p.reads(".empty", "No participants are registered")
	p.reads(".empty pre", "--driver postgres")
	if out := c.shell(p.eval(`document.querySelector(".empty pre").textContent`).(string)); !strings.Contains(out, "commit") {
		t.Errorf("the first commands print %s", out)
	}
	p.reads("article", "hello")
	p.goTo("#/cluster")
	p.reads("table", "operator/ada")
}

func TestOperatorTokenWithoutTLS(t *testing.T) {
	t.Parallel()
	x := startPlainNodes(t, localcluster.Config{Nodes: 1})
	browser, home := signedOut(newBrowser(t)), "http://"+x.Nodes[0].HTTP
	token := strings.TrimSpace(x.decree("token", "show"))
	remove := func(url string) *tab {
		x.decree("participant", "put", "ledger", "--driver", "sim")
		p := open(t, browser, url, look{width: 1280, height: 800, refused: true})
		p.wants("no token in the address", `!location.href.includes("token")`)
		p.goTo("#/participants")
		p.reads("article", "ledger")
		p.run(chromedp.Click(chromedp.CSS("#remove-ledger")), chromedp.SendKeys(chromedp.CSS("dialog input[name=reason]"), "a test"),
			chromedp.SendKeys(chromedp.CSS("dialog input[name=typed]"), "ledger"), chromedp.Click(chromedp.CSS("dialog button.danger")))
		return p
	}

	p := remove(home)
	p.reads("dialog + dialog", "decree token show")
	enter := func(token string) {
		p.eval(`document.querySelector("input[name=token]").value = "` + token + `"`)
		p.run(chromedp.Click(chromedp.CSS("dialog + dialog button.primary")))
	}
	enter("wrong")
	p.reads("dialog + dialog .wrong", "not the operator token")
	enter(token)
	p.reads(".empty", "No participants are registered")
	p.wants("no dialog", `!document.querySelector("dialog")`)

	remove(home+"/#token="+token).reads(".empty", "No participants are registered")
}

// The web UI reports an expired certificate, and following its advice fixes the problem.
func TestExpiredCertificate(t *testing.T) {
	tier.From(t, tier.Verify)
	t.Parallel()
	c := newSecuredNode(t)
	p := open(t, signedOut(newBrowser(t)), c.url, look{width: 1280, height: 800, refused: true})
	p.signIn(c.reader)
	c.issue("15s") // only now, so that it cannot expire during the setup
	p.reads("#banner", "The certificate of n1 has expired. New connections to it fail. Issue a new one (decree cert issue node ID --replace) and replace the node's files; the node reloads them automatically.")
	c.issue("1h")
	p.wants("calm again", `!document.querySelector("#banner").textContent`)
}
