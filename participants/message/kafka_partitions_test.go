package message_test

// These are the subtests of TestKafka that add partitions to a topic.

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/decree-tx/decree/participants/message"
	"github.com/decree-tx/decree/participants/participanttest/databases"
)

// movingKey belongs to the second of two partitions.
const movingKey = "d"

// bodiesIn returns the bodies of one partition's records, separated by spaces.
func bodiesIn(all []*kgo.Record, partition int32) string {
	var bodies []string
	for _, r := range all {
		if r.Partition == partition {
			bodies = append(bodies, string(r.Value))
		}
	}
	return strings.Join(bodies, " ")
}

// The manual's way to keep the order is to pause, add partitions, and wait for a minute.
func (k kafkaServer) testIdleTopicGrows(t *testing.T) {
	k.CreateTopic(t, "idle", 1)
	p, run := k.open(t), numbered("idle", movingKey, 3)
	deliverRun(t, p, run[:1])
	k.GrowTopic(t, "idle", 2)
	message.AgeKafkaTopic(p, "idle", time.Minute)
	for _, b := range run[1:] {
		if err := commitOnce(t, p, b); err != nil {
			t.Fatal(err)
		}
	}
	if all := k.Records(t, "idle", 2); bodiesIn(all, 0) != "0" || bodiesIn(all, 1) != "1 2" {
		t.Errorf("the partitions have %q and %q, want 0, and 1 2", bodiesIn(all, 0), bodiesIn(all, 1))
	}
}

// Partitions do not wait for each other, so the end of a split run could be stored although its
// beginning is rejected.
func (k kafkaServer) testRunIsNotSplit(t *testing.T) {
	k.CreateTopic(t, "busy", 1)
	p := k.open(t)
	deliverRun(t, p, numbered("busy", "first", 1))
	k.GrowTopic(t, "busy", 2)
	message.AgeKafkaTopic(p, "busy", 30*time.Second) // The next message starts a lookup and does not wait for it.
	deliverRun(t, p, numbered("busy", movingKey, 5000))
	all := slices.DeleteFunc(k.Records(t, "busy", 2), func(r *kgo.Record) bool { return string(r.Key) != movingKey })
	if i := slices.IndexFunc(all, func(r *kgo.Record) bool { return r.Partition != all[0].Partition }); i >= 0 {
		t.Fatalf("message %s is in another partition than message %s", all[i].Value, all[0].Value)
	}
	wantNumberedOnce(t, all, 5000)
}

// manualSQL returns the statements of the manual's SQL block that creates a table.
func manualSQL(t *testing.T, table string) (create, insert string) {
	t.Helper()
	page, err := os.ReadFile("../../docs/build/messages.md")
	if err != nil {
		t.Fatal(err)
	}
	block := regexp.MustCompile("```sql\n(CREATE TABLE " + table + " [^;]*);([^;]*);").FindSubmatch(page)
	if block == nil {
		t.Fatalf("the manual does not create the table %s", table)
	}
	return string(block[1]), string(block[2])
}

// A leader publishes messages 0 to 2 and fails. The next one repeats message 2, and finds that the
// key has moved to a new partition.
func (k kafkaServer) testConsumersOfGrownTopic(t *testing.T) {
	run := numbered("grown", movingKey, 5)
	for i := range run {
		run[i].Sequence = string(rune('1' + i))
	}
	k.CreateTopic(t, "grown", 1)
	deliverRun(t, k.open(t), run[:3])
	k.GrowTopic(t, "grown", 2)
	deliverRun(t, k.open(t), run[2:])
	all := k.Records(t, "grown", 2)
	if bodiesIn(all, 0) != "0 1 2" || bodiesIn(all, 1) != "2 3 4" {
		t.Fatalf("the partitions have %q and %q", bodiesIn(all, 0), bodiesIn(all, 1))
	}

	postgres := databases.ForTest(t, databases.Postgres, databases.Options{})
	conn, err := pgx.Connect(t.Context(), postgres.DSN(databases.FreshDatabase(t, postgres)))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(t.Context())
	exec := func(sql string, arguments ...any) int64 {
		tag, err := conn.Exec(t.Context(), sql, arguments...)
		if err != nil {
			t.Fatal(err)
		}
		return tag.RowsAffected()
	}
	byID := func(r *kgo.Record) []any { return []any{header(r, "Message-Id")} }
	bySequence := func(r *kgo.Record) []any { return []any{r.Topic, string(r.Key), header(r, "Message-Sequence")} }
	for _, c := range []struct {
		table     string
		arguments func(*kgo.Record) []any
		first     int32 // the partition that the consumer reads first
		want      string
	}{
		{"consumed_ids", byID, 0, "0 1 2 3 4"},
		{"consumed_ids", byID, 1, "2 3 4 0 1"},
		{"consumed", bySequence, 0, "0 1 2 3 4"},
		{"consumed", bySequence, 1, "2 3 4"}, // It drops 0 and 1, which are not repeats.
	} {
		create, insert := manualSQL(t, c.table)
		exec(create)
		var applied []string
		for _, partition := range []int32{c.first, 1 - c.first} {
			for _, r := range all {
				if r.Partition == partition && exec(insert, c.arguments(r)...) == 1 {
					applied = append(applied, string(r.Value))
				}
			}
		}
		if got := strings.Join(applied, " "); got != c.want {
			t.Errorf("with %s and partition %d first, the consumer applied %s, want %s", c.table, c.first, got, c.want)
		}
		exec("DROP TABLE " + c.table)
	}
}
