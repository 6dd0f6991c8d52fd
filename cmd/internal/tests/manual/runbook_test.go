//go:build unix

package manual

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/harness/testcluster"
	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/transport/access"
	"github.com/decree-tx/decree/transport/certs"
)

// newOperatorTerminal starts a cluster with TLS, and returns a shell that reaches one of its
// followers with an operator's token.
func newOperatorTerminal(t *testing.T) *terminal {
	token, line := access.NewToken(certs.Identity{Role: certs.Operator, Name: "ada"})
	// An election would discard the errors that the filters look for.
	c := testcluster.Start(t, build(t), localcluster.Config{Access: []string{line}, Args: []string{"--heartbeat-timeout=3s", "--election-timeout=3s", "--leader-lease=3s"}})
	leader := testcluster.Leader(t, c)
	unchanged := strings.NewReplacer()
	return &terminal{t: t, dir: t.TempDir(), toReal: unchanged, fromReal: unchanged, env: append(localcluster.Environment(),
		"DECREE_ENDPOINTS="+c.Others(leader)[0].Endpoint, "DECREE_CA="+c.Operator().CA, "DECREE_TOKEN="+token,
		"PATH="+filepath.Dir(build(t))+":"+os.Getenv("PATH"))}
}

// awaitOutput repeats a script until it succeeds and prints every one of the texts.
func (term *terminal) awaitOutput(script string, texts ...string) (output string) {
	term.t.Helper()
	poll.NoError(term.t, strings.TrimSpace(script), func() error {
		var exit int
		output, exit = term.run(script)
		for _, text := range texts {
			if exit != 0 || !strings.Contains(output, text) {
				return fmt.Errorf("want %q, got exit code %d and:\n%s", text, exit, output)
			}
		}
		return nil
	})
	return output
}

var commandBlock = regexp.MustCompile("(?ms)^```(?:sh|text)\n(.*?)^```")

// runbookCommands returns the code block of the runbooks that contains a text.
func runbookCommands(t *testing.T, text string) string {
	t.Helper()
	for _, block := range commandBlock.FindAllStringSubmatch(guides(t)["docs/operate/runbooks.md"], -1) {
		if strings.Contains(block[1], text) {
			return block[1]
		}
	}
	t.Fatalf("the runbooks have no code block with %q", text)
	return ""
}

func TestRunbookForFailingDeliveries(t *testing.T) {
	tier.From(t, tier.CI)
	term := newOperatorTerminal(t)
	var repaired atomic.Bool
	provider := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.URL.Path == "/capture/expired":
			w.WriteHeader(http.StatusGone)
		case r.URL.Path != "/capture/moved" || !repaired.Load():
			w.WriteHeader(http.StatusNotFound)
		}
	}))
	defer provider.Close()
	term.mustRun(`decree participant put payments --driver service --config '{"url": "` + provider.URL +
		`", "keeps_keys": "24h", "commit": {"post": "/capture/{{payload.id}}", "body": {}, "lost": [410]}}'`)
	capture := func(id string) (delivery string) {
		output, _ := term.run(`decree tx submit --wait decision --branch 'payments={"id": "` + id + `"}'`)
		if !uuid.MatchString(output) {
			t.Fatalf("the submission printed no txid: %s", output)
		}
		return uuid.FindString(output) + "/1"
	}
	lost := capture("expired")
	term.awaitOutput("decree delivery list --state damaged", lost)
	moved, unknown := capture("moved"), capture("unknown")
	term.awaitOutput(`decree delivery list --error "HTTP 404"`, moved, unknown)
	term.awaitOutput(strings.ReplaceAll(runbookCommands(t, "delivery show TXID/BRANCH"), "TXID/BRANCH", moved), lost, "/capture/moved")

	// Filters that match nothing must not suggest that nothing is failing.
	for _, command := range []string{"list", "list --quiet", "list -o json", "retry", "resolve --as decided --reason test"} {
		misspelled := "decree delivery " + command + " --participant paymnts"
		if !strings.HasPrefix(command, "list") {
			misspelled += " && false || test $? = 5"
		}
		output := term.awaitOutput(misspelled, "no participant paymnts is registered; did you mean payments?")
		output += term.awaitOutput("decree delivery "+command+` --error "HTTP 418"`, "other deliveries are failing")
		if strings.Contains(output, "No failing deliveries") {
			t.Errorf("decree delivery %s printed:\n%s", command, output)
		}
	}
	for _, command := range []string{"retry", "redirect --to elsewhere"} {
		term.awaitOutput("decree delivery "+command+" "+lost, "the branch is damaged", "decree delivery resend or decree delivery resolve", "0 of 1")
	}

	term.awaitOutput(runbookCommands(t, "delivery retry"), "scheduled a retry of 2 of 2")
	repaired.Store(true)
	term.awaitOutput("decree delivery retry "+moved, "has already applied the decision")
	term.awaitOutput(runbookCommands(t, "stuck.txt")+"cat requests.json", "resolved 1 of 1", "/capture/unknown")
	term.awaitOutput("decree delivery retry "+unknown, "an operator has resolved the branch as committed")
	term.mustRun("decree delivery resolve --as aborted --reason refunded --yes " + lost)
	term.awaitOutput("decree delivery list", "No failing deliveries")
	term.awaitOutput("decree audit", "operator/ada", "done by hand")
}
