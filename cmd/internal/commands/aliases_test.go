package commands

import (
	"strings"
	"testing"
)

func TestAliasAndReleasedNameSetTheSameFlag(t *testing.T) {
	for _, tt := range []struct{ command, released, alias string }{
		{"tx submit", "patience", "request-timeout"},
		{"status", "patience", "request-timeout"},
		{"participant put", "catalogue", "catalog"},
		{"snapshot restore", "skew", "max-clock-skew"},
		{"log-level", "operator", "operator-addr"},
	} {
		for _, name := range []string{tt.released, tt.alias} {
			cmd, _, err := NewRoot().Find(strings.Fields(tt.command))
			if err != nil {
				t.Fatal(err)
			}
			if err := cmd.ParseFlags([]string{"--" + name, "7s"}); err != nil {
				t.Fatalf("%s --%s: %v", tt.command, name, err)
			}
			flag := cmd.Flag(tt.released)
			if !flag.Changed || flag.Value.String() != "7s" {
				t.Errorf("%s --%s 7s set --%s to %s", tt.command, name, tt.released, flag.Value)
			}
			if strings.Count(flag.Usage, "(alias --"+tt.alias+")") != 1 {
				t.Errorf("%s --%s: the help must mention the alias once: %s", tt.command, tt.released, flag.Usage)
			}
		}
	}
}
