package commands

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/decree-tx/decree/cmd/embedded"
	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/transport/client"
)

// This test is not in package embedded, whose users would then have to download the command line's dependencies.

// embeddedShop is a program that records payments in a database.
type embeddedShop struct {
	*embedded.Cluster
	t   *testing.T
	cfg embedded.Config
}

func (s *embeddedShop) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

func (s *embeddedShop) restart() {
	s.t.Helper()
	if s.Cluster != nil {
		s.must(s.Close())
	}
	c, err := embedded.Start(s.t.Context(), s.cfg)
	s.must(err)
	s.t.Cleanup(func() { _ = c.Close() })
	s.Cluster = c
}

func (s *embeddedShop) pay(key string) error {
	payment := client.JSON("orders", map[string]any{"sql": "INSERT INTO paid VALUES (1999)"})
	r, err := s.Submit(s.t.Context(), client.Transaction{Key: key, Branches: []client.Branch{payment}, Timeout: waitTimeout})
	return cmp.Or(err, r.Err())
}

func (s *embeddedShop) position() (at uint64) {
	query := client.JSON("orders", map[string]any{"sql": "SELECT 1 AS one", "returns": "one"})
	poll.NoError(s.t, "a read", func() error {
		r, err := s.Read(s.t.Context(), client.Read{Branches: []client.Branch{query}})
		at = r.Position
		return err
	})
	return at
}

func TestHaltedEmbeddedClusterRecoversAndKeepsItsReadPosition(t *testing.T) {
	tier.From(t, tier.CI)
	server := databases.ForTest(t, databases.Postgres, databases.Options{})
	dsn, dir := filepath.Join(t.TempDir(), "dsn"), t.TempDir()
	s := &embeddedShop{t: t, cfg: embedded.Config{Dir: t.TempDir(), Participants: fmt.Sprintf("orders: {driver: postgres, dsn: 'file:%s', raw_sql: true}", dsn)}}
	s.must(errors.Join(server.Create(t.Context(), "shop"), server.Exec(t.Context(), "shop", "CREATE TABLE paid (cents int)")))
	mustWrite(t, dsn, server.DSN("shop"))
	s.restart()
	s.must(errors.Join(s.pay("order-0"), s.Close(), os.CopyFS(dir, os.DirFS(s.cfg.Dir))))
	s.restart()
	const lost = 50 // more entries than the recovery will log
	for i := range lost {
		s.must(s.pay(fmt.Sprint("order-", i+1)))
	}
	before := s.position()

	s.cfg.Dir = dir
	s.restart()
	statusSays(t, s.Endpoints()[0], cli.ExitUnavailable, "halted")
	s.must(s.Close())
	if got := run(t, nil, "", "cluster", "recover", "--data-dir", filepath.Join(dir, "n2"), "--down-for", "5m", "--yes"); got.exit != cli.ExitOK {
		t.Fatal(got.stderr)
	}
	if _, err := embedded.Start(t.Context(), s.cfg); err == nil || !strings.Contains(err.Error(), "move the others away") {
		t.Fatalf("a start beside the old nodes returned %v", err)
	}
	s.must(errors.Join(os.RemoveAll(filepath.Join(dir, "n1")), os.RemoveAll(filepath.Join(dir, "n3"))))
	s.restart()
	poll.NoError(t, "a new key to run", func() error { return s.pay("new") })
	if after := s.position(); after <= before {
		t.Errorf("the position went from %d to %d", before, after)
	}

	s.must(s.CrashLeader())
	s.restart()
	if err := s.pay("order-1"); !errors.Is(err, client.ErrKeysLost) {
		t.Errorf("the retry of a forgotten key returned %v", err)
	}
	if got, err := server.Query(t.Context(), "shop", "SELECT count(*) FROM paid"); strings.TrimSpace(got) != fmt.Sprint(lost+2) {
		t.Errorf("got %s payments (%v), want %d", got, err, lost+2)
	}
}
