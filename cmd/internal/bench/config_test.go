package bench

import (
	"strings"
	"testing"
	"time"
)

// These tests check that all configuration errors are reported at once, before anything starts.

func TestDefaultsAreValid(t *testing.T) {
	if err := Defaults().Validate(); err != nil {
		t.Error(err)
	}
}

func TestValidate(t *testing.T) {
	for _, tt := range []struct {
		name   string
		change func(*Config)
		want   string // empty: it is fine
	}{
		{"no clients", func(c *Config) { c.Steps = []Step{{}} }, "--clients 0: must be between 1 and"},
		{"no step", func(c *Config) { c.Steps = nil }, "--ramp needs at least one step"},
		{"too fast", func(c *Config) { c.Steps = []Step{{Rate: 1e9}} }, "--rate 1e+09"},
		{"a rate", func(c *Config) { c.Steps = []Step{{Rate: 0.5}} }, ""},
		{"shares exceed the total", func(c *Config) { c.Abort, c.ReadOnly = 0.6, 0.6 }, "more than 100%"},
		{"a negative share", func(c *Config) { c.Abort = -0.1 }, "--abort -0.1: must be between 0% and 100%"},
		{"endpoints alone", func(c *Config) { c.Endpoints = []string{"a:1"} }, "--endpoints and --participant must be set together"},
		{"external cluster", func(c *Config) { c.Endpoints, c.Targets = []string{"a:1"}, []Target{{"a", ""}} }, ""},
		{"workload mix on an external cluster", func(c *Config) {
			c.Endpoints, c.Targets, c.Abort = []string{"a:1"}, []Target{{"a", ""}}, 0.1
		}, "need the benchmark's own participants"},
		{"leader kill on an external cluster", func(c *Config) {
			c.Endpoints, c.Targets, c.KillLeaderAt = []string{"a:1"}, []Target{{"a", ""}}, time.Second
		}, "only into its own cluster"},
		{"a kill", func(c *Config) { c.KillLeaderAt = time.Second }, ""},
		{"a kill after the end", func(c *Config) { c.KillLeaderAt = time.Minute }, "--kill-leader-at 1m0s: must be less than"},
		{"a kill and a transfer", func(c *Config) { c.KillLeaderAt, c.TransferLeaderAt = 1, 1 }, "mutually exclusive"},
		{"a kill of the only node", func(c *Config) { c.KillLeaderAt, c.Nodes = time.Second, 1 }, "need three nodes"},
		{"a kill in a ramp", func(c *Config) { c.KillLeaderAt, c.Steps = time.Second, []Step{{Clients: 1}, {Clients: 2}} }, "cannot be combined with --ramp"},
		{"groups", func(c *Config) { c.Groups = 6 }, ""},
		{"no groups", func(c *Config) { c.Groups = 0 }, "--groups 0: must be between 1 and 12"},
		{"groups on an external cluster", func(c *Config) {
			c.Groups, c.Endpoints, c.Targets = 2, []string{"a:1"}, []Target{{"a", ""}}
		}, "--groups cannot be combined"},
		{"groups with a kill", func(c *Config) { c.Groups, c.KillLeaderAt = 3, time.Second }, "--groups cannot be combined"},
		{"unknown participant type", func(c *Config) { c.Participants = "oracle" }, `--participants "oracle": expected trivial, kv, postgres`},
		{"databases", func(c *Config) { c.Participants, c.Rows, c.Zipf = PostgresMariaDB, 4, 0.99 }, ""},
		{"rows without databases", func(c *Config) { c.Rows = 4 }, "--participants must name databases"},
		{"no rows", func(c *Config) { c.Participants, c.Rows = Postgres, 0 }, "--rows 0: must be between 1 and"},
		{"a negative exponent", func(c *Config) { c.Participants, c.Zipf = Postgres, -1 }, "--zipf -1: must be between 0 and"},
		{"databases with three branches", func(c *Config) { c.Participants, c.Branches = Postgres, 3 }, "cannot be combined with --branches"},
		{"a burst with a kill", func(c *Config) { c.Participants, c.HotFor, c.KillLeaderAt = Postgres, 1, 1 }, "--hot-for cannot be combined"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			cfg := Defaults()
			tt.change(&cfg)
			err := cfg.Validate()
			if (err == nil) != (tt.want == "") || err != nil && !strings.Contains(err.Error(), tt.want) {
				t.Errorf("%v, want %q in it", err, tt.want)
			}
		})
	}
}
