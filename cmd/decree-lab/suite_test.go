package main

import (
	"bytes"
	"context"
	"testing"

	benchmark "github.com/decree-tx/decree/cmd/internal/bench"
	"github.com/decree-tx/decree/cmd/internal/commands/bench"
	"github.com/decree-tx/decree/cmd/internal/harness/suite"
)

func TestSuiteUsesValidFlagsForDatabases(t *testing.T) {
	for _, quick := range []bool{false, true} {
		var out bytes.Buffer
		results, err := suite.RunDatabases(t.Context(), suite.Config{
			Parse: bench.ParseFlags, Out: &out, Baseline: "decree-old", Quick: quick,
			Run: func(context.Context, benchmark.Config) (*benchmark.Report, error) { return &benchmark.Report{}, nil },
		})
		if err != nil || results.Err() != nil {
			t.Errorf("%v\n%s", err, &out)
		}
	}
}
