package message_test

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/message"
	"github.com/decree-tx/decree/participants/participanttest/brokers"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// storedInNATS returns the messages of the stream ORDERS in their order.
func storedInNATS(t *testing.T, js nats.JetStreamContext) (all []*nats.RawStreamMsg) {
	t.Helper()
	poll.NoError(t, "the stream to be read", func() error {
		all = nil
		info, err := js.StreamInfo("ORDERS")
		for at := uint64(1); err == nil && at <= info.State.LastSeq; at++ {
			var m *nats.RawStreamMsg
			m, err = js.GetMsg("ORDERS", at)
			all = append(all, m)
		}
		return err
	})
	return all
}

// expectFirstBodies checks the bodies in the stream, ignoring repeats.
func expectFirstBodies(t *testing.T, js nats.JetStreamContext, want ...string) {
	t.Helper()
	var got []string
	for _, m := range storedInNATS(t, js) {
		if !slices.Contains(got, string(m.Data)) {
			got = append(got, string(m.Data))
		}
	}
	if !slices.Equal(got, want) {
		t.Errorf("the stream has %v, want %v", got, want)
	}
}

func expectUndeliverableToNATS(t *testing.T, err error, want string) {
	t.Helper()
	if u := new(participants.Undeliverable); !errors.As(err, &u) || !strings.Contains(err.Error(), want) {
		t.Errorf("got %v, want an undeliverable message with %q", err, want)
	}
}

func connectToJetStream(t *testing.T, s *brokers.Server) nats.JetStreamContext {
	t.Helper()
	conn, err := nats.Connect("nats://" + s.Address)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(conn.Close)
	js, err := conn.JetStream()
	if err != nil {
		t.Fatal(err)
	}
	return js
}

// replicatedStream creates ORDERS on a new cluster and publishes the body 1. It returns the servers,
// with the stream's leader first, and a participant that is connected to the leader.
func replicatedStream(t *testing.T, config *nats.StreamConfig) ([]*brokers.Server, participants.Participant) {
	t.Helper()
	servers := brokers.ReplicatedNATS(t)
	js := connectToJetStream(t, servers[0])
	config.Name, config.Subjects, config.Replicas = "ORDERS", []string{"orders.>"}, 3
	var leader int
	poll.NoError(t, "a replicated stream with a leader", func() error {
		info, err := js.AddStream(config)
		if err == nil {
			leader, err = strconv.Atoi(info.Cluster.Leader)
		}
		return err
	})
	servers[0], servers[leader] = servers[leader], servers[0]
	p := open(t, message.NATS(""), fmt.Sprintf(`{"servers": [%q]}`, servers[0].Address))
	deliver(t, p, branch(1, `{"destination": "orders.paid", "body": 1}`))
	return servers, p
}

// NATS 2.10 remembers the id of a message that a replicated stream has rejected or could not
// replicate, and calls each repeat a duplicate.
func TestNATSReplicatedStreamStoresWhatItCallsADuplicate(t *testing.T) {
	tier.From(t, tier.Verify)
	t.Run("after a rejection", storesAfterRejection)
	if tier.Current() >= tier.Verify { // its elections take many seconds
		t.Run("after loss of quorum", storesAfterLossOfQuorum)
	}
}

func storesAfterRejection(t *testing.T) {
	config := &nats.StreamConfig{MaxMsgs: 1, Discard: nats.DiscardNew}
	servers, p := replicatedStream(t, config)
	js := connectToJetStream(t, servers[0])
	second := branch(1, `{"destination": "orders.paid", "body": 2}`)
	for range 2 {
		expectUndeliverableToNATS(t, commitOnce(t, p, second), "")
	}
	config.MaxMsgs = -1
	poll.NoError(t, "the limit to be raised", func() error {
		_, err := js.UpdateStream(config)
		return err
	})
	deliver(t, p, second)
	expectFirstBodies(t, js, "1", "2")
}

func storesAfterLossOfQuorum(t *testing.T) {
	servers, p := replicatedStream(t, &nats.StreamConfig{})
	leader, followers := servers[0], servers[1:]
	for _, s := range followers {
		s.Kill()
	}
	second := branch(1, `{"destination": "orders.paid", "body": 2}`)
	for range 2 {
		if commitOnce(t, p, second) == nil {
			t.Fatal("one replica of three acknowledged the message")
		}
	}
	leader.Kill()
	for _, s := range followers {
		s.Start()
	}
	leader.Start()
	deliver(t, p, second)
	expectFirstBodies(t, connectToJetStream(t, followers[0]), "1", "2")
}

func TestNATSRejectionConcernsOneMessage(t *testing.T) {
	tier.From(t, tier.CI)
	server := brokers.NATS(t, `max_payload: 4096
authorization: {users: [{user: a, password: pw, permissions: {publish: {deny: "orders.secret"}}}]}`)
	js := stream(t, server.Address, nats.UserInfo("a", "pw"))
	t.Setenv("NATS_TEST_PASSWORD", "pw")
	p := open(t, message.NATS(""), fmt.Sprintf(`{"servers": [%q], "user": "a", "password": "env:NATS_TEST_PASSWORD"}`, server.Address))

	impostor, err := nats.Connect("nats://"+server.Address, nats.UserInfo("a", "pw"))
	if err != nil {
		t.Fatal(err)
	}
	defer impostor.Close()
	_, err = impostor.Subscribe("echo", func(m *nats.Msg) { m.Respond(m.Data) }) // The client sees any error.
	if err := errors.Join(err, impostor.Flush()); err != nil {
		t.Fatal(err)
	}
	for payload, want := range map[string]string{
		`{"destination": "orders.secret", "body": 0}`:                                   "allow the user to publish",
		`{"destination": "$JS.API.STREAM.DELETE.ORDERS", "body_base64": ""}`:            "reserved for NATS",
		`{"destination": "elsewhere", "body": 0}`:                                       "no stream matches",
		`{"destination": "orders.big", "body": "` + strings.Repeat("x", 5000) + `"}`:    "max_payload",
		`{"destination": "echo", "body": {"stream": "S"}}`:                              "without a sequence number",
		`{"destination": "echo", "body": {"stream": "S", "seq": 0, "duplicate": true}}`: "has not stored",
	} {
		expectUndeliverableToNATS(t, commitOnce(t, p, branch(1, payload)), want)
	}
	if err := commitOnce(t, p, branch(1, `{"destination": "orders.paid", "body": 1}`)); err != nil {
		t.Error(err)
	}
	expectFirstBodies(t, js, "1")
}

// memoryJournal is a journal without replication.
type memoryJournal struct {
	participants.Journal
	record []byte
}

func (j *memoryJournal) Last() []byte { return j.record }

func (j *memoryJournal) Save(record []byte) error {
	j.record = record
	return nil
}

func TestNATSBranchWithSeveralMessagesIsRedirected(t *testing.T) {
	server := brokers.NATS(t, "")
	js := stream(t, server.Address)
	// The limit was lowered after the commit, and is below the size of the last message.
	config := fmt.Sprintf(`{"servers": [%q], "max_message": 600}`, server.Address)
	p := open(t, message.NATS(""), config)
	long := strings.Repeat("3", 200)
	b := branch(2, `{"messages": [
		{"destination": "orders.placed", "key": "a", "body": 1},
		{"destination": "ordres.paid", "key": "b", "body": {"price": 10.50}},
		{"destination": "orders.shipped", "key": "a", "body": `+long+`}]}`)
	journal := &memoryJournal{}
	b.Journal, b.Sequence, b.Tracestate = journal, "0007", "vendor=1"
	if keys := message.NATS("").Traits().Keys(b.Payload); !slices.Equal(keys, []string{"a", "b"}) {
		t.Errorf("got keys %v", keys)
	}

	expectUndeliverableToNATS(t, commitOnce(t, p, b), "ordres.paid")
	expectFirstBodies(t, js, "1")
	text := p.(participants.Describer).Describe(txn.CommitBranch, b)
	if !strings.Contains(text, "orders.placed (acknowledged)") || !strings.Contains(text, `{"price": 10.50}`) {
		t.Errorf("described as:\n%s", text)
	}
	redirector := p.(participants.Redirector)
	for _, to := range []string{"", "orders.*", "$JS.API.INFO"} {
		if redirector.Redirect(b, "", to) == nil {
			t.Errorf("redirected to %q", to)
		}
	}
	if journal.record != nil {
		t.Errorf("saved %s without a redirect", journal.record)
	}
	if err := errors.Join(redirector.Redirect(b, "ordres.paid", "odrers.paid"), redirector.Redirect(b, "odrers.paid", "orders.paid")); err != nil {
		t.Fatal(err)
	}
	deliver(t, open(t, message.NATS(""), config), b) // as a new leader does

	var got []string
	for _, m := range storedInNATS(t, js) {
		id := strings.TrimPrefix(m.Header.Get(nats.MsgIdHdr), fmt.Sprintf("%s/%s/", b.Cluster, b.TxID))
		got = append(got, strings.Join([]string{m.Subject, id, m.Header.Get("Message-Sequence"), m.Header.Get("tracestate")}, " "))
	}
	want := []string{"orders.placed 2 0007.000 vendor=1", "orders.paid 2/1 0007.001 vendor=1", "orders.shipped 2/2 0007.002 "}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
