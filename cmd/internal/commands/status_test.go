package commands

import (
	"database/sql"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"path"
	"path/filepath"
	"strings"
	"testing"
	"time"

	_ "github.com/jackc/pgx/v5/stdlib"

	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/participants/loopback/ports"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// These tests check the first line of decree status. For each kind of problem it must say what is
// wrong, its effect, and what to do. The e2e tests cover full disks and damage.

func TestStatusOfExpiredCertificates(t *testing.T) {
	tier.From(t, tier.CI)
	dir := filepath.Join(t.TempDir(), "certs")
	for _, args := range [][]string{
		{"cert", "ca", "--dir", dir},
		{"cert", "issue", "operator", "late", "--dir", dir, "--lifetime", "1ns"},
		{"cert", "issue", "operator", "ada", "--dir", dir},
		{"cert", "issue", "node", "n1", "--dir", dir},
	} {
		if made := run(t, nil, "", args...); made.exit != cli.ExitOK {
			t.Fatalf("%v: %s", args, made.stderr)
		}
	}
	file := func(name string) string { return filepath.Join(dir, name) }
	node := newSingleNode(t)
	t.Setenv(cli.CAEnv, file("ca.pem"))
	t.Setenv(cli.CertEnv, file("operator-ada.pem"))
	t.Setenv(cli.KeyEnv, file("operator-ada.key"))
	// A node does not start with an expired certificate, so a slow start needs a longer lifetime.
	var r *running
	for lifetime := 2 * time.Second; r == nil || len(r.ended) > 0; lifetime *= 2 {
		if r != nil && !strings.Contains(r.stderr.String(), "expired") {
			t.Fatalf("the node exited:\n%s", r.stderr.String())
		}
		if got := run(t, nil, "", "cert", "issue", "node", "n1", "--replace", "--dir", dir, "--lifetime", lifetime.String()); got.exit != cli.ExitOK {
			t.Fatal(got.stderr)
		}
		r = start(t, node.args("--tls-cert", file("node-n1.pem"), "--tls-key", file("node-n1.key"), "--tls-ca", file("ca.pem"))...)
		poll.Until(t, "the certificate to expire", func() bool {
			return len(r.ended) > 0 || strings.HasPrefix(run(t, nil, "", "status", "--endpoints", node.grpc).stdout, "The certificate of the node at "+node.grpc)
		})
	}
	statusSays(t, node.grpc, cli.ExitUnavailable, "has expired.", "New connections to it fail.", "decree cert issue node")

	t.Setenv(cli.CertEnv, file("operator-late.pem"))
	t.Setenv(cli.KeyEnv, file("operator-late.key"))
	const cure = "decree cert issue operator late --replace"
	statusSays(t, node.grpc, cli.ExitUsage, "Your own certificate expired at ", "The cluster was not checked.", cure)
	if got := run(t, nil, "", append(strings.Fields(cure)[1:], "--dir", dir)...); got.exit != cli.ExitOK {
		t.Error(got.stderr)
	}
	if got := run(t, nil, "", "cert", "issue", "node", "n1", "--replace", "--dir", dir); got.exit != cli.ExitOK {
		t.Error(got.stderr)
	}
	r.await("both to be good again", func() bool {
		return strings.HasPrefix(run(t, nil, "", "status", "--endpoints", node.grpc).stdout, "All is well.")
	})
}

func TestStatusOfAParticipantThatIsDown(t *testing.T) {
	tier.From(t, tier.CI)
	node := newSingleNode(t)
	node.startAndLead(t)
	statusSays(t, node.grpc, cli.ExitOK, "All is well. No participants are registered yet. Add a database with decree participant put NAME --driver postgres --dsn ")
	unused := ports.ForTest(t)
	run(t, nil, "", "participant", "put", "mail", "--target", unused, "--endpoints", node.grpc)
	statusSays(t, node.grpc, cli.ExitFailed, "mail is unreachable: connection refused. Transactions that use it abort.", "Start mail ("+unused+"); decree retries automatically.")

	var told struct {
		OK       bool
		Leader   string
		Problems []struct{ Kind, Subject, Problem, Lost, Remedy string }
	}
	got := run(t, nil, "", "status", "-o", "json", "--endpoints", node.grpc)
	if err := json.Unmarshal([]byte(got.stdout), &told); err != nil || told.OK || told.Leader != "n1" ||
		len(told.Problems) != 1 || told.Problems[0].Kind != "participant" || told.Problems[0].Subject != "mail" {
		t.Errorf("%s (%v)", got.stdout, err)
	}
}

// The participant passes every check, but its commits fail.
func TestStatusOfAParticipantThatAnswersAndDoesNotCommit(t *testing.T) {
	tier.From(t, tier.CI)
	billing := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		switch path.Base(r.URL.Path) {
		case "prepare":
			io.WriteString(w, `{"vote":"commit"}`)
		case "abort":
			io.WriteString(w, `{"status":"aborted"}`)
		case "commit":
			w.WriteHeader(http.StatusInternalServerError)
		default:
			http.NotFound(w, r)
		}
	}))
	defer billing.Close()
	node := newSingleNode(t)
	node.startAndLead(t)
	decree := func(args ...string) string {
		return run(t, nil, "", append(args, "--endpoints", node.grpc)...).stdout
	}
	txid := mustTxID(t)
	decree("participant", "put", "billing", "--url", billing.URL)
	decree("tx", "submit", "--txid", txid, "--wait", "decision", "--branch", "billing={}")
	if got := decree("tx", "resolve", txid, "--branch", "1"); !strings.Contains(got, "Nothing was changed.") || !strings.Contains(got, "--as committed|aborted --reason") {
		t.Errorf("the evidence does not explain the next step:\n%s", got)
	}
	poll.Until(t, "billing to be named", func() bool { return strings.HasPrefix(decree("status"), "billing ") })
	statusSays(t, node.grpc, cli.ExitFailed, "HTTP 500", "1 transaction is waiting for it. Fix billing (")
	decree("tx", "resolve", txid, "--branch", "1", "--as", "committed", "--reason", "done by hand", "--yes")
	poll.Until(t, "all to be well", func() bool { return strings.HasPrefix(decree("status"), "All is well.") })
}

// A session leaves a transaction open in each kind of database. Status must identify the session,
// and the statement that it suggests must release the lock.
func TestStatusOfALockThatASessionHolds(t *testing.T) {
	tier.From(t, tier.CI)
	engines := []databases.Engine{databases.Postgres, databases.MySQLOrMariaDB()}
	node := newSingleNode(t)
	node.startAndLead(t)
	for _, engine := range engines {
		t.Run(engine.String(), func(t *testing.T) {
			server := databases.ForTest(t, engine, databases.Options{})
			driver, name := "mysql", "payments"
			if engine == databases.Postgres {
				driver, name = "postgres", "orders"
			}
			dsn := server.DSN("shop")
			file := filepath.Join(t.TempDir(), "dsn")
			mustWrite(t, file, dsn)
			tables := "CREATE TABLE stock (item VARCHAR(9) PRIMARY KEY, n INT); INSERT INTO stock VALUES ('tea', 3)"
			if err := errors.Join(server.Create(t.Context(), "shop"), server.Exec(t.Context(), "shop", tables)); err != nil {
				t.Fatal(err)
			}
			put := run(t, nil, "", "participant", "put", name, "--driver", driver, "--dsn", "file:"+file, "--raw-sql",
				"--config", `{"lock_timeout":"1s"}`, "--endpoints", node.grpc)
			if put.exit != cli.ExitOK {
				t.Fatal(put.stderr)
			}
			buy := func(exit int) {
				t.Helper()
				branch := name + `={"sql":"UPDATE stock SET n = n - 1 WHERE item = 'tea'","expect_rows":1}`
				if got := run(t, nil, "", "tx", "submit", "--branch", branch, "--endpoints", node.grpc); got.exit != exit {
					t.Errorf("exit %d, want %d: %s%s", got.exit, exit, got.stdout, got.stderr)
				}
			}
			buy(cli.ExitOK)

			db, err := sql.Open(map[string]string{"postgres": "pgx", "mysql": "mysql"}[driver], dsn)
			if err != nil {
				t.Fatal(err)
			}
			defer db.Close()
			forgotten, err := db.BeginTx(t.Context(), nil)
			if err == nil {
				_, err = forgotten.Exec("UPDATE stock SET n = n + 10 WHERE item = 'tea'")
			}
			if err != nil {
				t.Fatal(err)
			}
			buy(cli.ExitAborted)
			statusSays(t, node.grpc, cli.ExitFailed, "A lock is held at "+name+": session ", " has held locks in a transaction that has been open for ", "Transactions that need the lock abort.", "run this in the database: ")
			told := run(t, nil, "", "status", "--endpoints", node.grpc).stdout
			_, remedy, _ := strings.Cut(told, "run this in the database: ")
			remedy, _, _ = strings.Cut(remedy, "\n")
			if err := server.Exec(t.Context(), "shop", remedy); err != nil {
				t.Errorf("%s: %v", remedy, err)
			}
			buy(cli.ExitOK)
			statusSays(t, node.grpc, cli.ExitOK, "All is well.")
			if err := server.Kill(); err != nil {
				t.Fatal(err)
			}
			statusSays(t, node.grpc, cli.ExitFailed, name+" is unreachable: ", "Start the database of "+name+"; decree retries automatically.")
			if got := run(t, nil, "", "participant", "delete", name, "--endpoints", node.grpc); got.exit != cli.ExitOK {
				t.Error(got.stderr)
			}
		})
	}
}
