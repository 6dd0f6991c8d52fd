package commands

import (
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

func TestDevIsReadyWithTheParticipantsOfAFile(t *testing.T) {
	tier.From(t, tier.CI)
	file := filepath.Join(t.TempDir(), "participants.yaml")
	mustWrite(t, file, "payments: {driver: sim, result: {id: pay_1}}\nevents: {driver: sim}\n")
	r := start(t, "dev", "--port", "0", "-o", "json", "-f", file)
	r.await("the report", func() bool { return strings.HasSuffix(r.stdout.String(), "\n") })
	var report struct {
		Nodes        []struct{ GRPC string }
		Participants []string
	}
	if err := json.Unmarshal([]byte(r.stdout.String()), &report); err != nil {
		t.Fatal(err)
	}
	if !slices.Equal(report.Participants, []string{"events", "payments"}) {
		t.Errorf("the report lists %q", report.Participants)
	}
	at := "--endpoints=" + report.Nodes[0].GRPC
	paid := run(t, nil, "", "tx", "submit", "--branch", `payments={"cents": 1999}`, at)
	if paid.exit != cli.ExitOK || !strings.Contains(paid.stdout, "pay_1") {
		t.Errorf("the payment gave %+v, want the configured result", paid)
	}
	if listed := run(t, nil, "", "participant", "list", at); !strings.Contains(listed.stdout, "events") || strings.Contains(listed.stdout, "bank-a") {
		t.Errorf("the participants are %+v, want only those of the file", listed)
	}
}

func TestDevWithABadFileFailsAndLeavesNothingBehind(t *testing.T) {
	tier.From(t, tier.CI)
	files, temporary := t.TempDir(), t.TempDir()
	t.Setenv("TMPDIR", temporary)
	for _, tt := range []struct{ name, content, want string }{
		{"missing.yaml", "", "no such file"},
		{"misspelled.yaml", "payments: {driver: sim, reslut: 1}", "misspelled.yaml: payments: "},
		{"refused.yaml", "orders: {driver: postgres, dsn: 'env:DEV_TEST_UNSET_DSN', raw_sql: true}", "register orders: "},
	} {
		file := filepath.Join(files, tt.name)
		if tt.content != "" {
			mustWrite(t, file, tt.content)
		}
		got := run(t, nil, "", "dev", "--port", "0", "-o", "json", "-f", file)
		if got.exit == cli.ExitOK || strings.Contains(got.stdout, "nodes") || !strings.Contains(got.stdout+got.stderr, tt.want) {
			t.Errorf("%s gave %+v, want an error with %q", tt.name, got, tt.want)
		}
		if left, err := os.ReadDir(temporary); err != nil || len(left) > 0 {
			t.Errorf("%s left %v behind (%v)", tt.name, left, err)
		}
	}
}
