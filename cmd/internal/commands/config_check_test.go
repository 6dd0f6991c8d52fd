package commands

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

func TestChecksReportWhatStopsTheNode(t *testing.T) {
	tier.From(t, tier.CI)
	dir := t.TempDir()
	in := func(name string) string { return filepath.Join(dir, name) }
	for _, args := range [][]string{{"cert", "ca"}, {"cert", "issue", "node", "n1", "n2"}, {"cert", "issue", "client", "web"}} {
		if made := run(t, nil, "", append(args, "--dir", dir)...); made.exit != cli.ExitOK {
			t.Fatalf("%v: %s", args, made.stderr)
		}
	}
	write := func(name, content string) string {
		if err := os.WriteFile(in(name), []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
		return in(name)
	}
	node := newSingleNode(t)
	secured := []string{"--tls-cert", in("node-n1.pem"), "--tls-key", in("node-n1.key"), "--tls-ca", in("ca.pem"), "--access-file", write("access", "client/web rate=5\n")}
	check := func(server []string) ran {
		return run(t, nil, "", slices.Concat([]string{"config", "check"}, server[1:])...)
	}
	if got := check(node.args(secured...)); got.exit != cli.ExitOK || got.stdout != "the configuration is valid\n" || got.stderr != "" {
		t.Errorf("a good configuration: %+v", got)
	}
	typos := write("typos", "clinet/web rate=5\n\nclient/web rat=5\n")
	for _, tt := range []struct {
		name, want string
		args       []string
		otel       string
	}{
		{name: "an unknown role", want: "clinet", args: []string{"--access-file", typos}},
		{name: "a second bad line", want: "line 3: rat: unknown setting", args: []string{"--access-file", typos}},
		{name: "a missing access file", want: "no such file", args: []string{"--access-file", in("acess")}},
		{name: "another node's key", want: "does not match", args: []string{"--tls-key", in("node-n2.key")}},
		{name: "a client's certificate", want: "not to a node", args: []string{"--tls-cert", in("client-web.pem"), "--tls-key", in("client-web.key")}},
		{name: "a peer without a port", want: "cannot connect to that port", args: []string{"--peers", "n1=" + node.raft + ",n2=127.0.0.1:0"}},
		{name: "an unknown trace protocol", want: "expected http/protobuf or grpc", args: []string{"--otlp-endpoint", "http://" + node.http}, otel: "thrift"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Setenv("OTEL_EXPORTER_OTLP_PROTOCOL", tt.otel)
			server := node.args(slices.Concat(secured, tt.args)...)
			// A data directory that is a file makes doctor skip its slow disk measurement.
			diagnosis := run(t, nil, "", slices.Concat([]string{"doctor"}, server[1:], []string{"--data-dir", typos})...)
			if !regexp.MustCompile(`(?m)^fail +config .*` + tt.want).MatchString(diagnosis.stdout) {
				t.Errorf("doctor does not fail with %q: %+v", tt.want, diagnosis)
			}
			for name, got := range map[string]ran{"server": run(t, nil, "", server...), "config check": check(server)} {
				if got.exit == cli.ExitOK || !strings.Contains(got.stdout+got.stderr, tt.want) {
					t.Errorf("%s does not fail with %q: %+v", name, tt.want, got)
				}
			}
		})
	}

	t.Run("only a file", func(t *testing.T) {
		file := write("node.yaml", "tls_cert: "+in("node-n1.pem")+"\naccess_file: "+typos+"\n")
		if got := run(t, nil, "", "config", "check", file); got.exit != cli.ExitUsage || !strings.Contains(got.stdout, "clinet") || !strings.HasSuffix(got.stdout, "2 mistakes\n") {
			t.Errorf("%+v", got)
		}
	})
	t.Run("another machine's files", func(t *testing.T) {
		elsewhere := []string{"--tls-cert", in("far/n1.pem"), "--tls-key", in("far/n1.key"), "--tls-ca", in("far/ca.pem"), "--access-file", in("far/access")}
		if got := check(node.args(elsewhere...)); got.exit != cli.ExitOK || !strings.Contains(got.stdout, "will not start unless") || !strings.Contains(got.stderr, in("far/access")) {
			t.Errorf("config check: %+v", got)
		}
		if got := diagnose(t, node.doctorArgs(elsewhere...)...); got.exit != cli.ExitFailed || !strings.Contains(got.stdout, in("far/access")) {
			t.Errorf("doctor: %+v", got)
		}
	})
}
