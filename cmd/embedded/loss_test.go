package embedded_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"go.etcd.io/bbolt"

	"github.com/decree-tx/decree/cmd/embedded"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

// These tests lose some or all of a cluster's data.

var payment = client.JSON("orders", map[string]any{"sql": "INSERT INTO paid VALUES (1999)"})

// orders is a database that counts payments.
type orders struct {
	server   *databases.Server
	database string
	settings string // of its registration
}

func newOrders(t *testing.T, engine databases.Engine, driver string) orders {
	t.Helper()
	o := orders{server: databases.Shared(t, engine)}
	o.database = databases.FreshDatabase(t, o.server)
	check(t, o.server.Exec(t.Context(), o.database, "CREATE TABLE paid (cents int)"))
	dsn := filepath.Join(t.TempDir(), "dsn")
	check(t, os.WriteFile(dsn, []byte(o.server.DSN(o.database)), 0o600))
	o.settings = fmt.Sprintf("driver: %s, dsn: 'file:%s', raw_sql: true", driver, dsn)
	return o
}

func (o orders) registration(more string) string { return "orders: {" + o.settings + more + "}\n" }

func (o orders) wantPayments(t *testing.T, want int) {
	t.Helper()
	poll.NoError(t, "the payments", func() error {
		got, err := o.server.Query(t.Context(), o.database, "SELECT count(*) FROM paid")
		if strings.TrimSpace(got) != fmt.Sprint(want) {
			return errors.Join(err, fmt.Errorf("got %s, want %d", got, want))
		}
		return nil
	})
}

// payOnce runs a cluster for one payment.
func payOnce(t *testing.T, cfg embedded.Config, key string) {
	t.Helper()
	c := start(t, cfg)
	commit(t, c, key, payment)
	check(t, c.Close())
}

func TestNewClusterRefusesADatabaseWithAnotherClustersCommits(t *testing.T) {
	tier.From(t, tier.Verify)
	t.Parallel()
	for driver, engine := range map[string]databases.Engine{"postgres": databases.Postgres, "mysql": databases.MySQLOrMariaDB()} {
		t.Run(driver, func(t *testing.T) {
			o := newOrders(t, engine, driver)
			for range 2 {
				payOnce(t, embedded.Config{Temporary: true, Participants: o.registration("")}, "test-1")
			}
			first := embedded.Config{Dir: t.TempDir(), Participants: o.registration("")}
			payOnce(t, first, "order-1")

			second := embedded.Config{Dir: t.TempDir(), Participants: o.registration("")}
			_, err := embedded.Start(t.Context(), second)
			wantError(t, err, "would commit twice", "decree snapshot restore", `"other-cluster:`)
			if t.Failed() {
				return
			}
			second.Participants = o.registration(", accept: ['" + regexp.MustCompile(`other-cluster:[\w-]+`).FindString(err.Error()) + "']")
			payOnce(t, second, "order-2")

			// The first cluster continues, with a changed registration and a second name.
			first.Participants = o.registration(", max_connections: 5") + "alias: {" + o.settings + "}"
			payOnce(t, first, "order-3")
			o.wantPayments(t, 5)
		})
	}
}

func TestRealResourceNeedsADirectoryOrTemporary(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	const remote = "stock: {driver: grpc, target: 'stock.invalid:1'}"
	wantError(t, embedded.Config{Participants: remote}.Validate(), "stock", "Config.Dir", "Config.Temporary")
	wantError(t, embedded.Config{Dir: "data", Temporary: true}.Validate(), "remove one")
	check(t, embedded.Config{Temporary: true, Participants: remote}.Validate())

	c := start(t, embedded.Config{Participants: "payments: {driver: sim}"})
	for _, driver := range []string{"grpc", "postgres"} {
		_, err := c.PutParticipant(t.Context(), &decreev1.Participant{Name: "late", Driver: driver})
		wantError(t, err, "Config.Temporary")
	}
}

func TestServiceWithoutItsVotesDoesNotStart(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	dir, txid := leaveOwed(t)
	file, stock := filepath.Join(dir, "service-stock.db"), &service{}
	cfg := embedded.Config{Dir: dir, Services: embedded.Services{"stock": stock}}
	original, err := os.ReadFile(file)
	check(t, errors.Join(err, os.Remove(file)))
	_, err = embedded.Start(t.Context(), cfg)
	wantError(t, err, file+" is missing", "Config.LostVotes")

	other, err := bbolt.Open(file, 0o600, nil)
	check(t, err)
	check(t, other.Close())
	_, err = embedded.Start(t.Context(), cfg)
	wantError(t, err, "is not the file")
	if t.Failed() {
		return
	}

	lost := cfg
	lost.Dir, lost.LostVotes = t.TempDir(), []string{regexp.MustCompile(`votes:\w+`).FindString(err.Error())}
	check(t, os.CopyFS(lost.Dir, os.DirFS(dir)))

	check(t, os.WriteFile(file, original, 0o600))
	c := start(t, cfg)
	stock.await(t, txid, client.Committed)
	check(t, c.Close())

	c = start(t, lost)
	poll.Until(t, "the commit to become damage", func() bool {
		tx, _ := c.Get(t.Context(), txid)
		return tx.GetDamage() != decreev1.Receipt_RECEIPT_UNSPECIFIED
	})
	stock.await(t, commit(t, c, "order-2", tea), client.Committed)
}

func TestEmptyNodeIsReplaced(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	cfg := embedded.Config{Dir: t.TempDir(), Services: embedded.Services{"stock": &service{}}}
	c := start(t, cfg)
	txid := commit(t, c, "order-1", tea)
	check(t, errors.Join(c.Close(), os.RemoveAll(filepath.Join(cfg.Dir, "n2"))))
	c = start(t, cfg)
	check(t, c.CrashLeader()) // The next leader needs n2's vote, unless n2 has crashed.
	if again := commit(t, c, "order-1", tea); again != txid {
		t.Errorf("the key ran again, as %s", again)
	}
}
