package commands

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

func TestPEMTextIsAcceptedAndNeverPrinted(t *testing.T) {
	tier.From(t, tier.CI)
	dir := t.TempDir()
	t.Setenv("XDG_CONFIG_HOME", dir)
	for _, args := range [][]string{{"cert", "ca"}, {"cert", "issue", "node", "n1"}, {"cert", "issue", "operator", "ada"}} {
		if made := run(t, nil, "", append(args, "--dir", dir)...); made.exit != cli.ExitOK {
			t.Fatalf("%v: %s", args, made.stderr)
		}
	}
	path := func(name string) string { return filepath.Join(dir, name) }
	text := func(name string) string {
		content, err := os.ReadFile(path(name))
		if err != nil {
			t.Fatal(err)
		}
		return string(content)
	}
	node := newSingleNode(t)
	server := start(t, node.args("--tls-cert", path("node-n1.pem"), "--tls-key", path("node-n1.key"), "--tls-ca", path("ca.pem"))...)
	ca, cert, key, endpoint := text("ca.pem"), text("operator-ada.pem"), text("operator-ada.key"), "https://"+node.http
	server.await("the node to lead", func() bool {
		return run(t, nil, "", "cluster", "status", "-q", "--endpoints", endpoint, "--ca", ca, "--cert", cert, "--key", key).stdout == "n1\n"
	})

	t.Setenv(cli.CAEnv, ca)
	t.Setenv(cli.CertEnv, cert)
	t.Setenv(cli.KeyEnv, key)
	check := func(exit int, args ...string) {
		t.Helper()
		got := run(t, nil, "", append(args, "--endpoints", endpoint)...)
		if out := got.stdout + got.stderr; got.exit != exit || strings.Contains(out, "-----BEGIN") {
			t.Errorf("%.20q: exit %d, want %d: %s", args, got.exit, exit, out)
		}
	}
	check(cli.ExitOK, "tx", "list")
	check(cli.ExitOK, "status", "--help")
	check(cli.ExitUsage, "status", "--ca", key)
	check(cli.ExitUsage, "status", "--key", text("node-n1.key"))
	check(cli.ExitUsage, "tx", "list", "--cert", "", "--key", key)
	check(cli.ExitUsage, "context", "put", "staging")
	check(cli.ExitOK, "context", "put", "staging", "--ca", path("ca.pem"), "--cert", path("operator-ada.pem"), "--key", path("operator-ada.key"))
	check(cli.ExitOK, "tx", "list", "--context", "staging")
	if code := server.end(); code != cli.ExitOK {
		t.Errorf("exit %d: %s", code, server.stderr.String())
	}
}
