package main

import (
	"net"
	"strings"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/cli"
)

// These tests cover the bank's command line. Its behaviour is tested in
// cmd/internal/harness/banktest.

func TestBankRejectsInvalidFlags(t *testing.T) {
	for _, tt := range []struct {
		args []string
		want []string
	}{
		{[]string{"--workers", "0", "--accounts", "0", "--for", "-1s"}, []string{"workers 0", "accounts 0", "for -1s"}},
		{[]string{"--kill-leader-every", "1s"}, []string{"kill the leader every 1s"}},
		{[]string{"--faults", "leader,earthquake"}, []string{"--faults", `"earthquake"`, "partition"}},
		{[]string{"--faults", "all", "--fault-every", "1ms", "--kill-leader-every", "10s"}, []string{"a fault every 1ms", "cannot be combined with faults"}},
		{[]string{"--hot", "150%"}, []string{"hot 1.5"}},
		{[]string{"--failovers", "3"}, []string{"failovers 3"}},
		{[]string{"--for", "many"}, []string{"want a duration"}},
		{[]string{"--duration", "-1s"}, []string{"for -1s"}},
		{[]string{"--binary", "/nowhere/decree"}, []string{"--binary", "/nowhere/decree"}},
		{[]string{"wallet"}, []string{"path"}},
	} {
		got := runLab(t, append([]string{"bank"}, tt.args...)...)
		if got.exit != cli.ExitUsage {
			t.Errorf("bank %v: exit %d, want %d\n%s", tt.args, got.exit, cli.ExitUsage, got.stderr)
		}
		for _, want := range tt.want {
			if !strings.Contains(got.stderr, want) {
				t.Errorf("bank %v: no %q in %q", tt.args, want, got.stderr)
			}
		}
	}
}

func TestWalletNeedsItsPort(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	got := runLab(t, "bank", "wallet", "--path", t.TempDir()+"/w.db", "--listen", l.Addr().String())
	if got.exit != cli.ExitFailed || !strings.Contains(got.stderr, "another process is listening") {
		t.Errorf("exit %d: %s", got.exit, got.stderr)
	}
}
