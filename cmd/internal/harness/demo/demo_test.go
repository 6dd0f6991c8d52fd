package demo

import (
	"context"
	"errors"
	"os"
	"strings"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/harness/testcluster"
	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/participants/participanttest/transcript"
)

// These tests check that `make demo` succeeds, and leaves nothing running however it ends.

// binary is a release build, without cgo, the race detector or failpoints.
var binary string

func TestMain(m *testing.M) { os.Exit(testcluster.Main(&binary, m.Run)) }

func TestDemo(t *testing.T) {
	dir := t.TempDir()
	out := &transcript.Buffer{}
	err := Run(t.Context(), Config{Binary: binary, Dir: dir, Seed: 1, Out: out})
	if err != nil {
		t.Fatalf("%v\n%s\n%s", err, out, localcluster.Logs(dir))
	}
	for _, want := range []string{
		"both banks have prepared it and are waiting",
		"it is decided, but the courier has not committed yet",
		"ok     nodes         n1, n2, n3 agree on the outcome of every transaction",
		"ok     participants  every branch ended as decided; nothing is left prepared",
		"ok     money         82000, the same as at the start",
		" leaders killed; the next response came after ",
		"PASSED",
	} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("%q is not in:\n%s", want, out)
		}
	}
	testcluster.MustBeOver(t, dir)
}

// TestDemoStopped stops the demo at several moments, as ctrl-C does.
func TestDemoStopped(t *testing.T) {
	tier.From(t, tier.Verify)
	for _, moment := range []string{"starting three nodes", "opened the accounts", "both banks have prepared it", "a new leader responded"} {
		t.Run(moment, func(t *testing.T) {
			dir := t.TempDir()
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			out := &transcript.Buffer{OnWrite: func(text string) {
				if strings.Contains(text, moment) {
					cancel()
				}
			}}
			err := Run(ctx, Config{Binary: binary, Dir: dir, Seed: 1, Out: out})
			if !errors.Is(err, context.Canceled) {
				t.Errorf("error %v, want that it was stopped\n%s", err, out)
			}
			testcluster.MustBeOver(t, dir)
		})
	}
}
