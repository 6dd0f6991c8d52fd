package commands

import (
	"path/filepath"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// Each case gives a node a certificate with one defect. Valid certificates must then allow a mutual
// TLS connection to a peer.
func TestDoctorChecksCertificates(t *testing.T) {
	tier.From(t, tier.CI)
	dir, foreign := filepath.Join(t.TempDir(), "certs"), filepath.Join(t.TempDir(), "foreign")
	for _, args := range [][]string{
		{"cert", "ca", "--dir", dir}, {"cert", "ca", "--dir", foreign},
		{"cert", "issue", "node", "n1", "n2", "far=far.example", "--dir", dir},
		{"cert", "issue", "client", "web", "--dir", dir},
		{"cert", "issue", "node", "brief", "--dir", dir, "--lifetime", "48h"},
		{"cert", "issue", "node", "past", "--dir", dir, "--lifetime", "1ns"},
		{"cert", "issue", "operator", "ada", "--dir", dir},
	} {
		if made := run(t, nil, "", args...); made.exit != cli.ExitOK {
			t.Fatalf("%v: %s", args, made.stderr)
		}
	}
	node := newSingleNode(t)
	with := func(certificate, key, ca string, more ...string) []string {
		return node.doctorArgs(append([]string{
			"--tls-cert", filepath.Join(dir, certificate), "--tls-key", filepath.Join(dir, key), "--tls-ca", ca,
		}, more...)...)
	}
	ca := filepath.Join(dir, "ca.pem")
	path := func(name string) string { return "certificate " + filepath.Join(dir, name) }
	id := func(id string) []string { return []string{"--node-id", id, "--peers", id + "=" + node.raft} }
	tests := []struct {
		name, what, result, in string
		args                   []string
	}{
		{"mismatched key", path("node-n1.pem"), "fail", "does not match", with("node-n1.pem", "node-n2.key", ca)},
		{"no such file", path("nowhere.pem"), "fail", "no such file", with("nowhere.pem", "node-n1.key", ca)},
		{"another authority", path("node-n1.pem"), "fail", "unknown authority", with("node-n1.pem", "node-n1.key", filepath.Join(foreign, "ca.pem"))},
		{"no authority", "certificate " + filepath.Join(dir, "ca.key"), "fail", "contains no certificate", with("node-n1.pem", "node-n1.key", filepath.Join(dir, "ca.key"))},
		{"client certificate", "certificate holder", "fail", "requires a node certificate", with("client-web.pem", "client-web.key", ca)},
		{"another node's certificate", "certificate holder", "warn", "issued to node/n2, but this node is n1", with("node-n2.pem", "node-n2.key", ca)},
		{"wrong hosts", "certificate hosts", "fail", "not valid for the advertised address", with("node-far.pem", "node-far.key", ca, id("far")...)},
		{"expires soon", path("node-brief.pem"), "warn", "renew the certificate", with("node-brief.pem", "node-brief.key", ca, id("brief")...)},
		{"over", path("node-past.pem"), "fail", "expired at", with("node-past.pem", "node-past.key", ca, id("past")...)},
		{"good", path("node-n1.pem"), "ok", "trusted, and valid until", with("node-n1.pem", "node-n1.key", ca)},
		{"certificate identity", "certificate holder", "ok", "node/n1", with("node-n1.pem", "node-n1.key", ca)},
		{"TLS disabled explicitly", "certificate", "warn", "can run transactions", node.doctorArgs("--insecure")},
		{"no TLS on loopback", "certificate", "ok", "not needed", node.doctorArgs()},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			// A data directory that is a file makes doctor skip its slow disk measurement.
			diagnose(t, append(tt.args, "--data-dir", ca)...).expect(t, tt.what, tt.result, tt.in)
		})
	}

	// With the node running, doctor uses its certificate to connect to Raft ports.
	secured := []string{"--tls-cert", filepath.Join(dir, "node-n1.pem"), "--tls-key", filepath.Join(dir, "node-n1.key"), "--tls-ca", ca}
	r := start(t, node.args(secured...)...)
	operator := []string{
		"--endpoints", node.grpc, "--ca", ca, "--cert", filepath.Join(dir, "operator-ada.pem"), "--key", filepath.Join(dir, "operator-ada.key"),
	}
	r.await("the node to lead", func() bool {
		return run(t, nil, "", append([]string{"cluster", "status", "-q"}, operator...)...).stdout == "n1\n"
	})
	run(t, nil, "", append([]string{"participant", "put", "dice", "--driver", "sim"}, operator...)...)
	seen := diagnose(t, node.doctorArgs(secured...)...)
	seen.expect(t, "node n1", "ok", "running: leader")
	seen.expect(t, "api n1", "ok", "in cluster")
	seen.expect(t, "participant", "skip", "DECREE_CERT")
	t.Setenv(cli.CAEnv, ca)
	t.Setenv(cli.CertEnv, filepath.Join(dir, "operator-ada.pem"))
	t.Setenv(cli.KeyEnv, filepath.Join(dir, "operator-ada.key"))
	diagnose(t, node.doctorArgs(secured...)...).expect(t, "participant dice", "skip", "embedded in the nodes")
	if code := r.end(); code != cli.ExitOK {
		t.Errorf("exit %d: %s", code, r.stderr.String())
	}
}
