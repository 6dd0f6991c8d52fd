package messages

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"os"
	"strconv"
	"sync"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/harness/testcluster"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/transport/client"
)

const (
	// writers is the number of concurrent transactions.
	writers = 16
	// rivals is how many consecutive transactions have the same key. They compete for its row, so
	// the order in which they begin is often not the order in which they commit.
	rivals = 4
)

// Each transaction increments its key's row in PostgreSQL and publishes the new number. In each
// round, the broker is killed while decree publishes, and the leader while the backlog drains.
func TestMessagesArriveInCommitOrderThroughCrashes(t *testing.T) {
	tier.From(t, tier.CI)
	messages, keys, rounds := tier.Size(400, 400, 2000, 20_000), tier.Size(10, 10, 100), tier.Size(1, 1, 2, 5)
	postgres := databases.ForTest(t, databases.Postgres, databases.Options{})
	for _, driver := range drivers {
		t.Run(driver.name, func(t *testing.T) {
			t.Parallel()
			b := driver.start(t, direct)
			c := startCluster(t, driver.name, b)
			registerCounters(c, postgres)
			w := startWorkload(c, keys)
			quarter := messages / rounds / 4
			for round := range rounds {
				w.begin(quarter)
				restart := b.kill()
				w.begin(2*quarter - writers)
				backlog := c.awaitBacklog(math.MaxInt)
				restart()
				// The writers' transactions can finish without reducing the broker's backlog.
				c.awaitBacklog(max(0, backlog-2*writers))
				leader := c.leader()
				w.begin(writers)
				must(t, leader.Kill())
				w.begin(quarter)
				must(t, leader.Start())
				w.wait()
				c.awaitBacklog(0)
				t.Logf("round %d: the backlog was %d when the broker restarted", round+1, backlog)
			}
			ctx, cancel := context.WithTimeout(t.Context(), poll.Timeout)
			defer cancel()
			all := b.read(ctx)
			must(t, audit(all, keys, messages/keys))
			t.Logf("%d messages and %d repeats after %d kills each of the broker and the leader", messages, len(all)-messages, rounds)
		})
	}
}

func registerCounters(c cluster, postgres *databases.Server) {
	database := databases.FreshDatabase(c.t, postgres)
	must(c.t, postgres.Exec(c.t.Context(), database, "CREATE TABLE counters (key text PRIMARY KEY, n int NOT NULL)"))
	dsn := c.Path("counters.dsn")
	must(c.t, os.WriteFile(dsn, []byte(postgres.DSN(database)), 0o600))
	testcluster.Register(c.t, c.Cluster, "counters", "postgres", map[string]any{"dsn": "file:" + dsn, "catalogue": map[string]any{
		"next": map[string]any{
			"sql":     "INSERT INTO counters VALUES ($1, 1) ON CONFLICT (key) DO UPDATE SET n = counters.n + 1 RETURNING n",
			"params":  []any{"key"},
			"returns": "rows",
		},
	}})
}

// numbered is both a row that the statement returns and the body of a message.
type numbered struct {
	N int `json:"n"`
}

// workload runs transactions in the background. Its methods belong to the test's goroutine.
type workload struct {
	cluster
	keys    int
	begun   int
	slots   chan struct{} // holds a value for each running transaction
	running sync.WaitGroup
}

func startWorkload(c cluster, keys int) *workload {
	w := &workload{cluster: c, keys: keys, slots: make(chan struct{}, writers)}
	c.t.Cleanup(w.running.Wait)
	return w
}

// begin starts n more transactions, and returns while the last ones are still running.
func (w *workload) begin(n int) {
	for range n {
		w.slots <- struct{}{}
		if w.t.Failed() {
			w.t.FailNow()
		}
		i := w.begun
		w.begun++
		w.running.Go(func() {
			defer func() { <-w.slots }()
			if err := w.commit(i); err != nil && w.t.Context().Err() == nil {
				w.t.Errorf("transaction %d: %v", i, err)
			}
		})
	}
}

func (w *workload) wait() { w.running.Wait() }

// commit repeats a transaction until it commits. Its idempotency key lets it commit only once.
func (w *workload) commit(i int) error {
	ctx, cancel := context.WithTimeout(w.t.Context(), poll.Timeout)
	defer cancel()
	key := strconv.Itoa(i / rivals % w.keys)
	options := client.BeginOptions{Key: fmt.Sprint("message-", i), Wait: client.WaitDecision}
	for {
		_, _, err := client.Transact(ctx, w.Client, options, func(ctx context.Context, tx *client.Tx) (int, error) {
			_, value, err := tx.Prepare(ctx, client.JSON("counters", map[string]any{"name": "next", "args": []string{key}}))
			if err != nil {
				return 0, err
			}
			var result struct{ Rows [1]numbered }
			if err := value.Decode(&result); err != nil {
				return 0, err
			}
			_, err = tx.Enlist(ctx, client.JSON(destination, map[string]any{"destination": destination, "key": key, "body": result.Rows[0]}))
			return result.Rows[0].N, err
		})
		if !errors.Is(err, client.ErrAborted) || ctx.Err() != nil {
			return err
		}
	}
}

// audit checks that two kinds of consumer each get the numbers from 1 to perKey, in order, for
// every key. One drops the numbers that it has seen, and the other drops a message unless its
// Message-Sequence header is the highest so far for the key, compared as text.
func audit(all []received, keys, perKey int) error {
	last, highest := map[string]int{}, map[string]string{}
	for _, m := range all {
		var body numbered
		if err := json.Unmarshal(m.body, &body); err != nil {
			return fmt.Errorf("key %s: malformed message %q: %w", m.key, m.body, err)
		}
		isNew, kept := body.N > last[m.key], m.sequence > highest[m.key]
		switch {
		case isNew && body.N != last[m.key]+1:
			return fmt.Errorf("key %s: number %d arrived before number %d", m.key, body.N, last[m.key]+1)
		case isNew != kept:
			return fmt.Errorf("key %s: number %d has sequence %q, after number %d with sequence %q", m.key, body.N, m.sequence, last[m.key], highest[m.key])
		case isNew:
			last[m.key], highest[m.key] = body.N, m.sequence
		}
	}
	for key := range keys {
		if n := last[strconv.Itoa(key)]; n != perKey {
			return fmt.Errorf("key %d: the last number is %d, want %d", key, n, perKey)
		}
	}
	return nil
}

func TestAuditRejectsWrongDeliveries(t *testing.T) {
	tier.From(t, tier.CI)
	for name, c := range map[string]struct {
		messages [][2]int // the number and the sequence
		valid    bool
	}{
		"late repeat":                {[][2]int{{1, 5}, {2, 9}, {1, 5}}, true},
		"reordered":                  {[][2]int{{2, 9}, {1, 5}, {2, 9}}, false},
		"lost":                       {[][2]int{{1, 5}}, false},
		"repeat with a new sequence": {[][2]int{{1, 5}, {1, 7}, {2, 9}}, false},
		"sequence does not rise":     {[][2]int{{1, 5}, {2, 5}}, false},
	} {
		var all []received
		for _, m := range c.messages {
			all = append(all, received{"0", strconv.Itoa(m[1]), fmt.Appendf(nil, `{"n": %d}`, m[0])})
		}
		if err := audit(all, 1, 2); (err == nil) != c.valid {
			t.Errorf("%s: audit returned %v", name, err)
		}
	}
}
