package commands

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// These tests check that the container health check exits with 0 only for a serving node. It needs
// only an address, and for the local node not even that, with or without TLS.

func TestHealth(t *testing.T) {
	tier.From(t, tier.CI)
	node := newSingleNode(t)
	check := []string{"health", "--endpoints", node.grpc}
	if got := run(t, nil, "", check...); got.exit == cli.ExitOK || !strings.Contains(got.stderr, node.grpc) {
		t.Errorf("closed port: exit %d, %s", got.exit, got.stderr)
	}
	r := node.startAndLead(t)
	if got := run(t, nil, "", check...); got.exit != cli.ExitOK || got.stdout != node.grpc+" is serving\n" {
		t.Errorf("exit %d, %s%s", got.exit, got.stdout, got.stderr)
	}
	if got := run(t, nil, "", append(check, "-o", "json")...); got.stdout != `{"endpoint":"`+node.grpc+`","serving":true}`+"\n" {
		t.Error(got.stdout)
	}
	both := []string{"health", "--endpoints", node.grpc + "," + node.raft}
	if got := run(t, nil, "", both...); got.exit == cli.ExitOK || !strings.Contains(got.stdout, node.grpc) || !strings.Contains(got.stderr, node.raft) {
		t.Errorf("exit %d, %s%s", got.exit, got.stdout, got.stderr)
	}
	r.end()
}

func TestHealthChecksTheLocalNode(t *testing.T) {
	tier.From(t, tier.CI)
	dir := filepath.Join(t.TempDir(), "certs")
	// The certificate does not cover the address that the check dials.
	for _, args := range [][]string{{"cert", "ca", "--dir", dir}, {"cert", "issue", "node", "n1=n1.example", "--dir", dir}} {
		if made := run(t, nil, "", args...); made.exit != cli.ExitOK {
			t.Fatalf("%v: %s", args, made.stderr)
		}
	}
	for name, security := range map[string][]string{
		"plain text": {"--insecure"},
		"TLS": {
			"--tls-ca", filepath.Join(dir, "ca.pem"),
			"--tls-cert", filepath.Join(dir, "node-n1.pem"), "--tls-key", filepath.Join(dir, "node-n1.key"),
		},
	} {
		t.Run(name, func(t *testing.T) {
			node := newSingleNode(t)
			_, port, _ := strings.Cut(node.grpc, ":")
			everywhere := "0.0.0.0:" + port
			t.Setenv("DECREE_GRPC_ADDR", everywhere)
			check := []string{"health", "--self"}
			if got := run(t, nil, "", check...); got.exit != cli.ExitUnavailable || !strings.Contains(got.stderr, everywhere) {
				t.Errorf("closed port: exit %d, %s", got.exit, got.stderr)
			}
			r := start(t, append(node.args("--grpc-addr", everywhere, "--grpc-advertise", node.grpc), security...)...)
			r.await("the node to serve", func() bool { return run(t, nil, "", check...).exit == cli.ExitOK })
			if got := run(t, nil, "", check...); got.stdout != everywhere+" is serving\n" {
				t.Errorf("exit %d, %s%s", got.exit, got.stdout, got.stderr)
			}
			if code := r.end(); code != cli.ExitOK || r.stderr.String() != "" {
				t.Errorf("exit %d, and the node complains of its own health check: %s", code, r.stderr.String())
			}
		})
	}
}
