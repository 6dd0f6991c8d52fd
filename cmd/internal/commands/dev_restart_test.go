package commands

import (
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/cmd/internal/harness/clitest"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

func TestDevRunsAnEarlierRunsKeysOnlyIfItIsTemporary(t *testing.T) {
	tier.From(t, tier.CI)
	server := databases.ForTest(t, databases.Postgres, databases.Options{})
	if err := errors.Join(server.Create(t.Context(), "shop"), server.Exec(t.Context(), "shop", "CREATE TABLE paid (cents int)")); err != nil {
		t.Fatal(err)
	}
	dsn := filepath.Join(t.TempDir(), "dsn")
	mustWrite(t, dsn, server.DSN("shop"))
	for i, c := range []struct {
		temporary, refused bool
	}{{temporary: true}, {}, {refused: true}, {temporary: true}} {
		base := clitest.FreeBasePort(t)
		r := start(t, "dev", "--port", fmt.Sprint(base), fmt.Sprint("--temporary=", c.temporary))
		r.await("the introduction", func() bool { return strings.Contains(r.stdout.String(), "Stop with Ctrl-C") })
		at := fmt.Sprintf("--endpoints=127.0.0.1:%d", base+1)
		put := run(t, nil, "", "participant", "put", "orders", "--driver", "postgres", "--dsn", "file:"+dsn, "--raw-sql", at)
		paid := run(t, nil, "", "tx", "submit", "--idempotency-key", "order-1", "--branch", `orders={"sql": "INSERT INTO paid VALUES (1)"}`, at)
		if (paid.exit != cli.ExitOK) != c.refused || strings.Contains(put.stderr, "--temporary") != c.refused {
			t.Errorf("run %d: the registration gave %+v, and the payment %+v", i+1, put, paid)
		}
		if strings.Contains(put.stderr, "--accept") {
			t.Errorf("run %d: the refusal offers a setting that covers only one run: %s", i+1, put.stderr)
		}
		r.end()
	}
}
