package commands

import (
	"encoding/json"
	"path/filepath"
	"strings"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/transport/access"
	"github.com/decree-tx/decree/transport/certs"
)

func TestEndpointsKeepTheDefaultContextOnlyForItsCluster(t *testing.T) {
	tier.From(t, tier.CI)
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	decree := func(exit int, want string, args ...string) string {
		t.Helper()
		got := run(t, nil, "", args...)
		if got.exit != exit || !strings.Contains(got.stdout+got.stderr, want) {
			t.Fatalf("%v: exit %d, want %d with %q:\n%s%s", args, got.exit, exit, want, got.stdout, got.stderr)
		}
		return got.stdout
	}
	var token struct{ Token, Line string }
	if err := json.Unmarshal([]byte(decree(cli.ExitOK, "", "token", "create", "operator", "ada", "-o", "json")), &token); err != nil {
		t.Fatal(err)
	}
	tokenFile, accessFile := filepath.Join(t.TempDir(), "token"), filepath.Join(t.TempDir(), "access")
	mustWrite(t, tokenFile, token.Token)
	clientToken, clientLine := access.NewToken(certs.Identity{Role: certs.Client, Name: "shop"})
	mustWrite(t, accessFile, token.Line+"\n"+clientLine+"\n")
	// Both secure clusters accept the token, so a command succeeds wherever the token is sent.
	startSecure := func() (node singleNode, ca string) {
		node, dir := newSingleNode(t), t.TempDir()
		ca = filepath.Join(dir, "ca.pem")
		decree(cli.ExitOK, "", "cert", "ca", "--dir", dir)
		decree(cli.ExitOK, "", "cert", "issue", "node", "n1=127.0.0.1", "--dir", dir)
		start(t, node.args("--tls-cert", filepath.Join(dir, "node-n1.pem"), "--tls-key", filepath.Join(dir, "node-n1.key"),
			"--tls-ca", ca, "--access-file", accessFile)...).await("the node to lead", func() bool {
			return run(t, nil, "", "cluster", "status", "-q", "--endpoints", node.grpc, "--ca", ca, "--token-file", tokenFile).stdout == "n1\n"
		})
		return node, ca
	}
	production, productionCA := startSecure()
	other, otherCA := startSecure()
	dev := newSingleNode(t)
	dev.startAndLead(t)
	decree(cli.ExitOK, "", "context", "put", "production", "--endpoints", production.grpc, "--ca", productionCA, "--token-file", tokenFile)
	decree(cli.ExitOK, "", "context", "use", "production")

	for _, endpoint := range []string{production.grpc, production.http, "https://" + production.http, dev.grpc, "http://" + dev.http} {
		decree(cli.ExitOK, "TXID", "tx", "list", "--endpoints", endpoint)
		t.Setenv(cli.EndpointsEnv, endpoint)
		var output strings.Builder
		if exit := Run(t.Context(), []string{"tx", "list"}, strings.NewReader(""), &output, &output); exit != cli.ExitOK {
			t.Errorf("%s=%s: exit %d, %s", cli.EndpointsEnv, endpoint, exit, output.String())
		}
	}
	// A client may not list the participants, so status must not say that there are none.
	decree(cli.ExitOK, "The participants were not checked", "status", "--endpoints", production.grpc, "--token", clientToken)
	decree(cli.ExitOK, "n1 ", "version", "--endpoints", production.grpc)
	decree(cli.ExitFailed, "unauthenticated", "tx", "list", "--endpoints", production.grpc, "--token", "another")
	decree(cli.ExitUnavailable, "the context production was not used for these endpoints", "tx", "list", "--endpoints", other.grpc)
	decree(cli.ExitFailed, "unauthenticated", "tx", "list", "--endpoints", other.grpc, "--ca", otherCA)
}
