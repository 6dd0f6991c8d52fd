package main

import (
	"database/sql"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path"
	"path/filepath"
	"strings"
	"testing"
	"time"

	_ "github.com/jackc/pgx/v5/stdlib"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/decree-tx/decree/participants/participanttest/databases"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
	"github.com/decree-tx/decree/transport/loopback/ports"
)

// What is proven here: the first line of decree status says whether all is well, and of each
// way in which a cluster can be in trouble what is wrong, whether anything is lost, and what to
// do. A full disk and damage have it in their own tests (disk_full_test.go, damage_test.go).

// statusSays expects an exit code, and words in the order of the first line.
func statusSays(t *testing.T, endpoints string, exit int, words ...string) {
	t.Helper()
	got := run(t, nil, "", "status", "--endpoints", endpoints)
	first, _, _ := strings.Cut(got.stdout, "\n")
	rest := first
	for _, w := range words {
		_, after, found := strings.Cut(rest, w)
		if !found {
			t.Errorf("%q is not in its place; exit %d:\n%s%s", w, got.exit, got.stdout, got.stderr)
			return
		}
		rest = after
	}
	if got.exit != exit || progressLine.ReplaceAllString(got.stderr, "") != "" {
		t.Errorf("exit %d, want %d:\n%s%s", got.exit, exit, got.stdout, got.stderr)
	}
}

func TestStatusOfAClusterInTrouble(t *testing.T) {
	c := startCluster(t)
	all := strings.Join(c.Endpoints(), ",")
	statusSays(t, all, exitOK, "All is well. ", " leads, and every participant answers.")

	// A transaction that waits for a slow vote holds its key at the other participant.
	slow := mustStruct(t, map[string]any{"prepare_delay": "1m"})
	if _, err := c.Client.PutParticipant(t.Context(), &decreev1.Participant{Name: "slow", Driver: "sim", Config: slow}); err != nil {
		t.Fatal(err)
	}
	holder := mustTxID(t)
	held := make(chan error, 1)
	go func() {
		_, err := c.Client.Submit(t.Context(), client.Transaction{TxID: holder, Timeout: time.Minute, Branches: []client.Branch{
			client.JSON("bank-a", add("alice", 1)), client.JSON("slow", map[string]any{}),
		}})
		held <- err
	}()
	await(t, "bank-a to hold the key", func() bool {
		found, err := c.Admin.CheckParticipant(t.Context(), "bank-a")
		return err == nil && found.GetPrepared() == 1
	})
	await(t, "the lock to be told", func() bool {
		refused, err := c.Client.Submit(t.Context(), client.Transaction{Branches: []client.Branch{client.JSON("bank-a", add("alice", 1))}})
		return err == nil && refused.Outcome == client.Aborted &&
			strings.HasPrefix(run(t, nil, "", "status", "--endpoints", all).stdout, "A lock is held")
	})
	statusSays(t, all, exitFailed, "A lock is held at bank-a: ", "by transaction "+holder, "Nothing is lost", "decree tx abort "+holder)
	if got := run(t, nil, "", "tx", "abort", holder, "--endpoints", all); got.exit != exitOK {
		t.Errorf("what status says to type: exit %d, %s%s", got.exit, got.stdout, got.stderr)
	}
	<-held

	// A participant's process ends, and begins again.
	down := c.banks["bank-b"]
	if err := down.Kill(); err != nil {
		t.Fatal(err)
	}
	statusSays(t, all, exitFailed, "bank-b does not answer: connection refused. Nothing is lost", "Start bank-b (127.0.0.1:", "); decree goes on by itself.")
	if err := down.Start(); err != nil {
		t.Fatal(err)
	}
	await(t, "bank-b to answer again", func() bool {
		return strings.HasPrefix(run(t, nil, "", "status", "--endpoints", all).stdout, "All is well.")
	})

	// What is simulated in the process of a node that does not lead any more.
	if got := run(t, nil, "", "cluster", "transfer-leader", "--endpoints", all); got.exit != exitOK {
		t.Fatal(got.stderr)
	}
	statusSays(t, all, exitFailed, "slow does not answer: the service is simulated in another node's process", "Hand leadership back (decree cluster transfer-leader n")
	if got := run(t, nil, "", "participant", "delete", "slow", "--endpoints", all); got.exit != exitOK {
		t.Error(got.stderr)
	}

	// One node of three, then a majority, then all.
	gone := c.Nodes[0]
	if err := gone.Kill(); err != nil {
		t.Fatal(err)
	}
	statusSays(t, all, exitFailed, "n1 (", ") does not answer. Nothing is lost, and the other nodes go on. Start n1")
	statusSays(t, c.Endpoints()[1], exitFailed, "n1 (", ") does not answer.") // though nobody has asked it
	if err := c.Nodes[1].Kill(); err != nil {
		t.Fatal(err)
	}
	statusSays(t, all, exitUnavailable, "n1 (", ") and n2 (", ") do not answer, and 2 of 3 nodes are needed", "Nothing is lost", "Start n1 and n2; ")
	if err := c.Nodes[2].Kill(); err != nil {
		t.Fatal(err)
	}
	statusSays(t, all, exitUnavailable, "No node answers at "+c.Endpoints()[0], "What was decided is on their disks.", "Start them")
}

func TestStatusOfExpiredCertificates(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "certs")
	for _, args := range [][]string{
		{"cert", "ca", "--dir", dir},
		{"cert", "issue", "operator", "late", "--dir", dir, "--lifetime", "1ns"},
		{"cert", "issue", "operator", "ada", "--dir", dir},
		{"cert", "issue", "node", "n1", "--dir", dir, "--lifetime", "3s"},
	} {
		if made := run(t, nil, "", args...); made.exit != exitOK {
			t.Fatalf("%v: %s", args, made.stderr)
		}
	}
	file := func(name string) string { return filepath.Join(dir, name) }
	node := newLone(t)
	r := start(t, node.args("--tls-cert", file("node-n1.pem"), "--tls-key", file("node-n1.key"), "--tls-ca", file("ca.pem"))...)
	t.Setenv(caEnv, file("ca.pem"))
	t.Setenv(certEnv, file("operator-ada.pem"))
	t.Setenv(keyEnv, file("operator-ada.key"))
	r.await("the certificate to expire", func() bool {
		return strings.HasPrefix(run(t, nil, "", "status", "--endpoints", node.grpc).stdout, "The certificate of the node at "+node.grpc)
	})
	statusSays(t, node.grpc, exitUnavailable, "has expired.", "Nothing is lost.", "decree cert issue node")

	t.Setenv(certEnv, file("operator-late.pem"))
	t.Setenv(keyEnv, file("operator-late.key"))
	const cure = "decree cert issue operator late --replace"
	statusSays(t, node.grpc, exitUsage, "Your own certificate expired at ", "Nothing is lost.", cure)
	if got := run(t, nil, "", append(strings.Fields(cure)[1:], "--dir", dir)...); got.exit != exitOK {
		t.Error(got.stderr)
	}
	if got := run(t, nil, "", "cert", "issue", "node", "n1", "--replace", "--dir", dir); got.exit != exitOK {
		t.Error(got.stderr)
	}
	r.await("both to be good again", func() bool {
		return strings.HasPrefix(run(t, nil, "", "status", "--endpoints", node.grpc).stdout, "All is well.")
	})
}

func TestStatusOfAParticipantThatIsDown(t *testing.T) {
	node := newLone(t)
	node.startAndLead(t)
	statusSays(t, node.grpc, exitOK, "All is well. No participant is registered yet: decree participant put NAME")
	nobody := ports.ForTest(t)
	run(t, nil, "", "participant", "put", "mail", "--target", nobody, "--endpoints", node.grpc)
	statusSays(t, node.grpc, exitFailed, "mail does not answer: connection refused. Nothing is lost", "Start mail ("+nobody+"); decree goes on by itself.")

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

// TestStatusOfAParticipantThatAnswersAndDoesNotCommit has one that passes every check.
func TestStatusOfAParticipantThatAnswersAndDoesNotCommit(t *testing.T) {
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
	node := newLone(t)
	node.startAndLead(t)
	decree := func(args ...string) string {
		return run(t, nil, "", append(args, "--endpoints", node.grpc)...).stdout
	}
	txid := mustTxID(t)
	decree("participant", "put", "billing", "--url", billing.URL)
	decree("tx", "submit", "--txid", txid, "--wait", "decision", "--branch", "billing={}")
	if got := decree("tx", "resolve", txid, "--branch", "1"); !strings.Contains(got, "Nothing was changed.") || !strings.Contains(got, "--as committed|aborted --reason") {
		t.Errorf("the evidence does not say how to go on:\n%s", got)
	}
	await(t, "billing to be named", func() bool { return strings.HasPrefix(decree("status"), "billing ") })
	statusSays(t, node.grpc, exitFailed, "HTTP 500", "Nothing is lost: 1 transaction waits for it. Mend billing (")
	decree("tx", "resolve", txid, "--branch", "1", "--as", "committed", "--reason", "done by hand", "--yes")
	await(t, "all to be well", func() bool { return strings.HasPrefix(decree("status"), "All is well.") })
}

// TestStatusOfAParticipantsExpiredCertificate has what a node says of one.
func TestStatusOfAParticipantsExpiredCertificate(t *testing.T) {
	s := sighting{participants: []participantView{{Participant: &decreev1.Participant{Name: "mail"}, failure: "authentication handshake failed: " +
		"x509: certificate has expired or is not yet valid: current time 2026-12-24T14:04:43Z is after 2026-12-24T14:04:37Z"}}}
	s.best = &decreev1.StatusResponse{Leader: "n1"}
	found := s.participantTroubles()
	if len(found) != 1 || !strings.Contains(found[0].Problem, "The certificate of mail expired at 2026-12-24T14:04:37Z") ||
		!strings.Contains(found[0].Remedy, "decree cert issue participant mail --replace") {
		t.Errorf("%+v", found)
	}
}

// TestStatusOfAStuckTransaction has a participant that takes every commit but one.
func TestStatusOfAStuckTransaction(t *testing.T) {
	s := sighting{participants: []participantView{{Participant: &decreev1.Participant{Name: "billing"}}}}
	s.best, s.at = &decreev1.StatusResponse{Leader: "n1"}, time.Now()
	for txid, age := range map[string]time.Duration{"young": time.Second, "old": 8 * time.Minute} {
		s.delivering = append(s.delivering, &decreev1.Transaction{
			Txid: txid, Decided: &decreev1.Stamp{Time: timestamppb.New(s.at.Add(-age))}, Branches: []*decreev1.Branch{{Participant: "billing"}},
		})
	}
	if found := s.troubles(); len(found) != 1 || found[0].Problem != "A transaction has waited for a participant for 8 minutes." ||
		!strings.HasSuffix(found[0].Remedy, "decree tx show old") {
		t.Errorf("%+v", found)
	}
	s.participants[0].failure = "connection refused"
	if found := s.troubles(); len(found) != 1 || found[0].Kind != "participant" {
		t.Errorf("one cause is to be told once: %+v", found)
	}
}

func TestNodesOfStatus(t *testing.T) {
	s := sighting{}
	s.best = &decreev1.StatusResponse{Nodes: []*decreev1.Node{{Id: "n2"}, {Id: "n3"}}}
	for _, name := range []string{"n1", "n2"} {
		s.views = append(s.views, nodeView{endpoint: name, status: &decreev1.StatusResponse{Node: name}})
	}
	s.views = append(s.views, nodeView{endpoint: "n3", err: errors.New("away")})
	if got := s.nodesText(); got != "1 of 2 answer; n1 is not a member" {
		t.Error(got)
	}
}

// TestStatusOfALockThatASessionHolds has somebody forget a transaction in a terminal, in each
// kind of database: they are named, and what status says to type there frees the row.
func TestStatusOfALockThatASessionHolds(t *testing.T) {
	long(t)
	engines := []databases.Engine{databases.Postgres, databases.MySQLOrMariaDB()}
	t.Setenv("DECREE_TEST_ENGINE", "")
	os.Unsetenv("DECREE_TEST_ENGINE") // no setting of a node's
	node := newLone(t)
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
			if put.exit != exitOK {
				t.Fatal(put.stderr)
			}
			buy := func(exit int) {
				t.Helper()
				branch := name + `={"sql":"UPDATE stock SET n = n - 1 WHERE item = 'tea'","expect_rows":1}`
				if got := run(t, nil, "", "tx", "submit", "--branch", branch, "--endpoints", node.grpc); got.exit != exit {
					t.Errorf("exit %d, want %d: %s%s", got.exit, exit, got.stdout, got.stderr)
				}
			}
			buy(exitOK)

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
			buy(exitAborted)
			statusSays(t, node.grpc, exitFailed, "A lock is held at "+name+": session ", " has a transaction open for ", "Nothing is lost", "type there: ")
			told := run(t, nil, "", "status", "--endpoints", node.grpc).stdout
			_, remedy, _ := strings.Cut(told, "type there: ")
			remedy, _, _ = strings.Cut(remedy, "\n")
			if err := server.Exec(t.Context(), "shop", remedy); err != nil {
				t.Errorf("%s: %v", remedy, err)
			}
			buy(exitOK)
			statusSays(t, node.grpc, exitOK, "All is well.")
			if err := server.Kill(); err != nil {
				t.Fatal(err)
			}
			statusSays(t, node.grpc, exitFailed, name+" does not answer: ", "Start the database of "+name+"; decree goes on by itself.")
			if got := run(t, nil, "", "participant", "delete", name, "--endpoints", node.grpc); got.exit != exitOK {
				t.Error(got.stderr)
			}
		})
	}
}
