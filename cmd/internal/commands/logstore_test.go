package commands

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/cmd/internal/harness/clitest"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// --log-store must migrate a node from bbolt to a wal without losing state, and reject the reverse
// with a clear error. Without the flag, the store does not change.

func TestServerMigratesItsLogStore(t *testing.T) {
	tier.From(t, tier.CI)
	node := newSingleNode(t)
	leads := func(flags ...string) *running {
		r := start(t, node.args(flags...)...)
		r.await("the node to lead", func() bool {
			return run(t, nil, "", "cluster", "status", "-q", "--endpoints", node.grpc).stdout == "n1\n"
		})
		return r
	}
	submit := func() {
		t.Helper()
		got := run(t, nil, "", "tx", "submit", "--branch", "dice={}", "--endpoints", node.grpc)
		if got.exit != cli.ExitOK {
			t.Fatal(got.stderr)
		}
	}
	r := leads("--log-store", "boltdb")
	if put := run(t, nil, "", "participant", "put", "dice", "--driver", "sim", "--endpoints", node.grpc); put.exit != cli.ExitOK {
		t.Fatal(put.stderr)
	}
	submit()
	r.end()
	bolt := filepath.Join(node.dir, "raft.db")
	leads().end()
	if _, err := os.Stat(bolt); err != nil {
		t.Errorf("the bolt file is missing although no WAL was configured: %v", err)
	}
	for round := range 2 { // the second has nothing to move
		r = leads("--log-store", "wal")
		submit()
		r.await("all transactions so far", func() bool {
			return strings.Count(run(t, nil, "", "tx", "list", "-q", "--endpoints", node.grpc).stdout, "\n") == 2+round
		})
		r.end()
	}
	if _, err := os.Stat(bolt); !os.IsNotExist(err) {
		t.Errorf("bbolt's log is still there (%v)", err)
	}
	diagnose(t, node.doctorArgs()...).expect(t, "data "+node.dir, "ok", "belongs to node n1 (member)")
	back := run(t, nil, "", node.args("--log-store", "boltdb", "--log-level", "off")...)
	for _, want := range []string{"the data directory uses a different log store", "cannot be reversed", "choose log store wal"} {
		if back.exit != cli.ExitFailed || !strings.Contains(back.stderr, want) {
			t.Errorf("exit %d, %q is not in: %s", back.exit, want, back.stderr)
		}
	}
	clitest.CheckPortsFree(t, node.raft, node.grpc, node.http)
}
