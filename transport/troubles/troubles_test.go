package troubles

import (
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

func TestBrokerWithAlarmIsNotSilent(t *testing.T) {
	const timeout = "no response within 5s (the server's --delivery-timeout)"
	if !Silent(timeout) {
		t.Error("a plain timeout is not silent")
	}
	if Silent(timeout + " (RabbitMQ has blocked publishing because of a resource alarm (low on disk))") {
		t.Error("a broker with an alarm is silent")
	}
}

func TestAStoppedDatabaseIsSilentAtAnyKindOfAddress(t *testing.T) {
	for failure, want := range map[string]bool{
		"cannot connect with env:A: the server's Unix socket does not exist: check that the server is running": true,
		"cannot connect with env:A: cannot resolve the host name":                                              true,
		"connect: dial unix /run/mysqld/mysqld.sock: connect: no such file or directory":                       true,
		"connect: dial tcp 10.0.0.7:3306: connect: no route to host":                                           true,
		"open /etc/decree/a.dsn: no such file or directory":                                                    false,
	} {
		if Silent(Cause(failure)) != want || Disconnected(failure) != want {
			t.Errorf("%q: want %t", failure, want)
		}
	}
}

func TestCause(t *testing.T) {
	for failure, want := range map[string]string{
		`recover: rpc error: code = Unavailable desc = connection error: desc = "transport: Error while dialing: dial tcp 127.0.0.1:1: connect: connection refused"`: "connection refused",
		`commit 1/1: «connection error: desc = "transport: Error while dialing: dial tcp 127.0.0.1:1: connect: connection refused"» (Unavailable)`:                   "connection refused",
		"no answer within 3s": "no answer within 3s",
		`rpc error: code = Unauthenticated desc = say who you are.`: "say who you are",
	} {
		if got := Cause(failure); got != want {
			t.Errorf("%q: %q, want %q", failure, got, want)
		}
	}
}

// A refusal is reported until its participant commits again, a minute passes, or the transaction
// that held the lock finishes.
func TestRefusals(t *testing.T) {
	now := time.Now()
	const holder = "01890a5d-ac96-774b-bcce-b302099a8057"
	ago := func(d time.Duration) *decreev1.Stamp { return &decreev1.Stamp{Time: timestamppb.New(now.Add(-d))} }
	decided := func(age time.Duration, reason *decreev1.AbortReason) *decreev1.Transaction {
		return &decreev1.Transaction{
			Decided: ago(age), Reason: reason,
			Branches: []*decreev1.Branch{{Number: 1, Participant: "bank"}, {Number: 2, Participant: "mail"}},
		}
	}
	no := func(code decreev1.AbortCode, detail string) *decreev1.AbortReason {
		return &decreev1.AbortReason{Code: code, Participant: "bank", Detail: detail, Retry: true}
	}
	const voted, silent = decreev1.AbortCode_ABORT_CODE_VOTE, decreev1.AbortCode_ABORT_CODE_UNAVAILABLE
	held := no(voted, "alice is held by transaction "+holder)
	committed := decided(time.Second, nil)
	for _, c := range []struct {
		name    string
		decided []*decreev1.Transaction
		holder  *decreev1.Transaction
		want    string
	}{
		{"nothing", nil, nil, ""},
		{"a database's lock", []*decreev1.Transaction{decided(time.Second, no(voted, "canceling statement due to lock timeout"))}, nil, "lock"},
		{"a later transaction committed", []*decreev1.Transaction{committed, decided(2*time.Second, no(voted, "lock timeout"))}, nil, ""},
		{"long ago", []*decreev1.Transaction{decided(2*time.Minute, no(voted, "lock timeout"))}, nil, ""},
		{"a deadlock that decree ended", []*decreev1.Transaction{decided(time.Second, no(voted, "deadlock: transactions were waiting for each other's locks"))}, nil, ""},
		{"a plain no vote", []*decreev1.Transaction{decided(time.Second, no(voted, "the account is empty"))}, nil, ""},
		{"no answer", []*decreev1.Transaction{decided(time.Second, no(silent, "connection refused"))}, nil, "away"},
		{"a transaction's lock", []*decreev1.Transaction{decided(time.Second, held)}, &decreev1.Transaction{Txid: holder, Staged: ago(time.Minute)}, "lock of " + holder},
		{"a recent transaction's lock", []*decreev1.Transaction{decided(time.Second, held)}, &decreev1.Transaction{Txid: holder, Staged: ago(time.Second)}, ""},
		{"a finished transaction's lock", []*decreev1.Transaction{decided(time.Second, held)}, &decreev1.Transaction{Txid: holder, Staged: ago(time.Minute), Finished: ago(0)}, ""},
		{"an unknown transaction's lock", []*decreev1.Transaction{decided(time.Second, held)}, nil, ""},
	} {
		got := ""
		for _, r := range Refusals(slices.Values(c.decided), now, func(string) *decreev1.Transaction { return c.holder }) {
			switch {
			case r.Holder != nil:
				got += "lock of " + r.Holder.GetTxid()
			case r.Locked:
				got += "lock"
			default:
				got += "away"
			}
		}
		if got != c.want {
			t.Errorf("%s: %q, want %q", c.name, got, c.want)
		}
	}
}

func TestDatabaseThatReportsALockTimeoutNeedsNoStart(t *testing.T) {
	for failure, want := range map[string]string{
		"ERROR: canceling statement due to lock timeout (SQLSTATE 55P03)":            "cancel it",
		"Error 1205 (HY000): Lock wait timeout exceeded; try restarting transaction": "cancel it",
		"dial tcp 127.0.0.1:5432: connect: connection refused":                       "Start the database",
	} {
		if got := remedy(&decreev1.Participant{Name: "orders", Driver: "postgres"}, failure); !strings.Contains(got, want) {
			t.Errorf("the remedy for %q is %q, want %q", failure, got, want)
		}
	}
}
