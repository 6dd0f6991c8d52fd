package releasedata

// This file makes a release's binary write its data.

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/decree-tx/decree/cmd/internal/harness/testcluster"
	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/participants/participanttest/brokers"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

// writer runs one node of a release, with real participants.
type writer struct {
	dataset
	*localcluster.Cluster
	t        *testing.T
	servers  map[string]*databases.Server
	broker   *brokers.Server
	services *services
	outage   chan struct{} // closed once the participants are down
	records  records
}

func (d dataset) write(t *testing.T, binary string) {
	must(t, os.RemoveAll(d.path("")), os.MkdirAll(d.path(""), 0o755))
	w := &writer{dataset: d, t: t, servers: map[string]*databases.Server{}, outage: make(chan struct{})}
	w.records.Orders, w.records.KV = map[string]string{}, map[string]int{}
	w.start(binary)
	node := w.Nodes[0]

	w.placeOrders("-1")
	w.causeSnapshot()
	w.placeOrders("-2")
	w.commit(kvCheck(w.records.KV))

	w.broker.Kill()
	for _, server := range w.servers {
		must(t, server.Kill())
	}
	close(w.outage)
	for order := range w.records.Orders {
		w.await(order, func(tx *decreev1.Transaction) bool {
			// Only kv still acknowledges decisions, and its receipts must not arrive after the state is read.
			return tx.GetState() == kinds[kindOf(order)].left &&
				(tx.GetDecided() == nil || tx.GetBranches()[2].GetReceipt() == decreev1.Receipt_RECEIPT_DONE)
		})
	}
	save := exec.Command(binary, "snapshot", "save", filepath.Join(node.Dir(), "backup.snap"), "--endpoints", node.Endpoint)
	if out, err := save.CombinedOutput(); err != nil {
		t.Fatalf("snapshot save: %v\n%s", err, out)
	}
	w.records.state = readState(t, w.Client)
	must(t, node.Kill())
	w.records.Killed, w.records.Requests = time.Now().UTC(), w.services.received()

	pack(t, node.Dir(), d.path("files.tar.zst"))
	for name, server := range w.servers {
		must(t, server.Restart(t.Context()), os.WriteFile(d.path(name+".sql"), []byte(w.dump(server)), 0o644))
	}
	text, err := json.MarshalIndent(w.records, "", "\t")
	must(t, err)
	// One line for each record keeps the file short.
	text = regexp.MustCompile(`\n\t{3,}|\n\t\t(})`).ReplaceAll(text, []byte("$1"))
	must(t, os.WriteFile(d.path("records.json"), append(text, '\n'), 0o644))
}

// start starts the participants and the node. The node's paths are relative, so that none is stored.
func (w *writer) start(binary string) {
	t := w.t
	var env []string
	for name, engine := range engines {
		server := databases.ForTest(t, engine, databases.Options{})
		must(t, server.Create(t.Context(), w.database()), server.Exec(t.Context(), w.database(), "CREATE TABLE orders (name varchar(32) NOT NULL)"))
		w.servers[name], env = server, append(env, strings.ToUpper(name)+"_DSN="+server.DSN(w.database()))
	}
	w.broker, _ = startBroker(t)
	w.services = startServices(t, w.intercept)
	w.records.Addresses.Services, w.records.Addresses.NATS = w.services.URL, w.broker.Address

	w.Cluster = testcluster.Start(t, binary, localcluster.Config{
		Nodes:   1,
		Args:    []string{"--log-store", w.store, "--max-payload", "8MiB", "--prepare-timeout", "1h"},
		Env:     func(string) []string { return env },
		DataDir: func(string) string { return "data" },
	})
	poll.Until(t, "the release's newest level", func() bool {
		status, err := w.Client.Status(t.Context())
		w.records.Cluster = status.GetCluster()
		return err == nil && status.GetLevel() == status.GetNewestLevel()
	})

	w.register("postgres", "postgres", `{"dsn": "env:POSTGRES_DSN", "raw_sql": true}`)
	w.register("mysql", "mysql", `{"dsn": "env:MYSQL_DSN", "raw_sql": true}`)
	w.register("kv", "kv", `{"path": "kv.db"}`)
	w.register("voter", "http", `{"url": "`+w.services.URL+`/voter"}`)
	if w.hasKeys() {
		w.register("events", "nats", `{"servers": ["`+w.broker.Address+`"]}`)
		w.register("payments", "service", `{"url": "`+w.services.URL+`", "keeps_keys": "`+century.String()+`",
			"prepare": {"post": "/authorize/{{payload.order}}", "returns": ["id"]},
			"commit": {"post": "/capture/{{result.id}}"}, "abort": {"post": "/void/{{result.id}}"}}`)
	}
}

func (w *writer) register(name, driver, config string) {
	p := &decreev1.Participant{Name: name, Driver: driver, Config: &structpb.Struct{}}
	must(w.t, protojson.Unmarshal([]byte(config), p.Config))
	_, err := w.Admin.PutParticipant(client.Because(w.t.Context(), "the shop opens"), p)
	must(w.t, err)
}

// intercept holds back the voter's votes, so that the outage begins between the prepares and the decisions.
func (w *writer) intercept(r *http.Request, order string) bool {
	switch {
	case order == "":
		return !async.IsClosed(w.outage)
	case kindOf(order) == "undecided":
		<-r.Context().Done()
	case kindOf(order) == "owed", kindOf(order) == "refused":
		select {
		case <-w.outage:
		case <-r.Context().Done():
		}
	}
	return true
}

// placeOrders starts one order of each kind, and waits until each has gone as far as it can.
func (w *writer) placeOrders(suffix string) {
	t := w.t
	for _, kind := range []string{"committed", "rejected", "owed", "refused", "undecided"} {
		order := kind + suffix
		tx, before := w.order(order), len(prepared(t, w.servers["postgres"]))
		if tx.Key == "" {
			var err error
			tx.TxID, err = client.NewTxID()
			must(t, err)
		}
		go func() { _, _ = w.Client.Submit(t.Context(), tx) }() // The release's records say what came of it.
		poll.Until(t, order+" to be logged", func() bool {
			for found, err := range w.Client.List(t.Context(), client.Filter{}) {
				must(t, err)
				if found.GetTxid() == tx.TxID || found.GetKey() == order {
					w.records.Orders[order] = found.GetTxid()
				}
			}
			return w.records.Orders[order] != ""
		})
		if states := kinds[kind]; states.left == states.final {
			w.await(order, func(tx *decreev1.Transaction) bool { return tx.GetState() == states.final })
			continue
		}
		poll.Until(t, order+" to be prepared", func() bool {
			return len(prepared(t, w.servers["postgres"])) > before && len(prepared(t, w.servers["mysql"])) > before &&
				(!w.hasKeys() || w.services.received()["/authorize/"+order] != "")
		})
	}
	w.records.KV["committed"+suffix], w.records.KV["rejected"+suffix] = 1, 0

	open, err := w.Client.Begin(t.Context(), time.Hour)
	must(t, err)
	w.records.Orders["open"+suffix] = open.ID
	for _, branch := range w.order("open" + suffix).Branches {
		_, err := open.Enlist(t.Context(), branch)
		must(t, err)
	}
}

// causeSnapshot fills the log until the node takes a snapshot, because no setting or command does that. It
// takes 128 MiB before 0.3.0, 16 MiB before 0.6.0, and 4 MiB since. Any more could cause a second snapshot later.
func (w *writer) causeSnapshot() {
	filler := client.Transaction{Branches: []client.Branch{client.Bytes("voter", make([]byte, 8_000_000))}}
	w.commit(filler)
	if w.before("0.6.0") {
		w.commit(filler)
		w.commit(filler)
	}
	poll.Until(w.t, "a snapshot", func() bool {
		if w.before("0.3.0") {
			w.commit(filler)
		}
		return snapshotIndex(w.t, filepath.Join(w.Nodes[0].Dir(), "data")) > 0
	})
}

func (w *writer) commit(tx client.Transaction) {
	result, err := w.Client.Submit(limited(w.t), tx)
	must(w.t, err, result.Err())
}

func (w *writer) await(order string, holds func(*decreev1.Transaction) bool) {
	poll.NoError(w.t, order, func() error {
		tx, err := w.Client.Get(w.t.Context(), w.records.Orders[order])
		if err == nil && !holds(tx) {
			err = fmt.Errorf("it is %v", tx)
		}
		return err
	})
}

// dumpNoise matches the lines of a dump that describe its program, or that older servers reject.
var dumpNoise = regexp.MustCompile(`(?m)^(--.*|\\.*|/\*M!.*|SET \w+ = .*;|)\n`)

// dump returns SQL that recreates a database with its prepared branches. A dump cannot see those, so it
// commits them one at a time, and notes the rows that appear.
func (w *writer) dump(server *databases.Server) string {
	t, isPostgres := w.t, server.Engine() == databases.Postgres
	flags := []string{"--compact", "--skip-extended-insert"}
	commit, branch := "XA COMMIT ", "XA START %[1]s;\n%[2]sXA END %[1]s;\nXA PREPARE %[1]s;\n"
	if isPostgres {
		flags = []string{"--inserts", "--no-owner"}
		commit, branch = "COMMIT PREPARED ", "BEGIN;\n%[2]sPREPARE TRANSACTION %[1]s;\n"
	}
	read := func() []string {
		text, err := server.Dump(t.Context(), w.database(), flags...)
		must(t, err)
		return slices.Collect(strings.Lines(dumpNoise.ReplaceAllString(text, "")))
	}

	// One branch has committed, but the release was killed before it got the receipt.
	ids := prepared(t, server)
	i := slices.IndexFunc(ids, func(id string) bool { return strings.Contains(id, w.records.Orders["owed-2"]) })
	must(t, server.Exec(t.Context(), w.database(), commit+ids[i]))
	before := read()
	sql := strings.Join(before, "")
	if isPostgres {
		// A registration names the server by its identifier, which a dump does not carry.
		sql += "ALTER FUNCTION pg_catalog.pg_control_system() RENAME TO real_control_system;\n" +
			"CREATE FUNCTION pg_catalog.pg_control_system(OUT pg_control_version int, OUT system_identifier bigint) LANGUAGE sql" +
			" AS 'SELECT pg_control_version, " + query(t, server, "", "SELECT system_identifier FROM pg_control_system()")[0] + " FROM real_control_system()';\n"
	}
	for _, id := range slices.Delete(ids, i, i+1) {
		var added []string
		if isPostgres {
			added = query(t, server, w.database(), `SELECT format('SELECT pg_advisory_xact_lock%s(%s);',
				CASE l.mode WHEN 'ShareLock' THEN '_shared' END, l.classid::bigint << 32 | l.objid::bigint)
				FROM pg_locks l JOIN pg_locks x USING (virtualtransaction) JOIN pg_prepared_xacts p ON p.transaction = x.transactionid
				WHERE l.locktype = 'advisory' AND p.gid = `+id)
		}
		must(t, server.Exec(t.Context(), w.database(), commit+id))
		after := read()
		for _, line := range after {
			if !slices.Contains(before, line) {
				added = append(added, strings.TrimSpace(line))
			}
		}
		sql += newSession + fmt.Sprintf(branch, id, strings.Join(added, "\n")+"\n")
		before = after
	}
	return sql
}
