package troubles

import (
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/decree-tx/decree/fsm/txn"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

// withStock returns a single node whose only participant, a database, has a load.
func withStock(l *decreev1.Load) Observation {
	l.Participant = "stock"
	n1 := &decreev1.StatusResponse{Node: "n1", Leader: "n1"}
	return Observation{
		At: time.Now(), Best: n1, Views: []*decreev1.View{{Node: "n1", Status: n1, Leading: true, Loads: []*decreev1.Load{l}}},
		Participants: []*decreev1.Participant{{Name: "stock", Driver: "postgres"}},
	}
}

func (o *Observation) checked(c *decreev1.CheckResponse) {
	o.Checks = map[string]*decreev1.CheckResponse{"stock": c}
}

func (o *Observation) requestsFail(reason, message string) {
	o.Best.FailingRequests = []*decreev1.FailingRequests{{Kind: "submit", Total: 9, Failures: []*decreev1.RequestFailure{{Reason: reason, Count: 9, Message: message}}}}
}

func (o *Observation) delivers(txid string, age time.Duration) {
	o.Delivering = append(o.Delivering, &decreev1.Transaction{
		Txid: txid, Decided: &decreev1.Stamp{Time: timestamppb.New(o.At.Add(-age))}, Branches: []*decreev1.Branch{{Participant: "stock"}},
	})
}

func kinds(d Diagnosis) string {
	var all []string
	for _, t := range d.Troubles {
		all = append(all, t.Kind)
	}
	return strings.Join(all, " ")
}

const refusedByPostgres = "cannot connect with env:STOCK: connection refused"

// The web UI has only the signs that the leader has noticed, in any combination. The command also has a check.
func TestEverySignOfAStoppedDatabaseGivesTheSameSingleTrouble(t *testing.T) {
	const prepare = "prepare 01a2a865-c0f8-79ff-b06f-6399b70f3348/1: " + refusedByPostgres
	signs := []func(*Observation, *decreev1.Load){
		func(o *Observation, _ *decreev1.Load) { o.checked(&decreev1.CheckResponse{Error: refusedByPostgres}) },
		func(_ *Observation, l *decreev1.Load) { l.CommitCheckError = "check commits: " + refusedByPostgres },
		func(_ *Observation, l *decreev1.Load) { l.Down, l.Unfinished, l.LastError = true, 1, prepare },
		func(o *Observation, _ *decreev1.Load) {
			o.Refusals = []Refusal{{Participant: "stock", Detail: prepare}}
		},
	}
	want := outageTrouble(&decreev1.Participant{Name: "stock", Driver: "postgres"}, refusedByPostgres, "", time.Time{}, time.Now())
	for chosen := 1; chosen < 1<<len(signs); chosen++ {
		l := &decreev1.Load{
			RecentFailures: 9, RecentTransactions: 9, RecentError: prepare, SetAside: 1, SetAsideError: prepare, ServerWarning: "the DSN no longer leads to it",
		}
		o := withStock(l)
		o.requestsFail("ABORT_CODE_UNAVAILABLE", prepare)
		for i, add := range signs {
			if chosen&(1<<i) != 0 {
				add(&o, l)
			}
		}
		d := Diagnose(o)
		if !slices.Equal(d.Troubles, []Trouble{want}) || !strings.HasPrefix(want.Problem, "stock is unreachable: ") ||
			d.Severity != NeedsAttention || !slices.Equal(d.Unusable, []string{"stock"}) {
			t.Errorf("signs %04b: %+v", chosen, d)
		}
	}
}

func TestAFailingCommitCheckIsAnOutageOnlyIfOtherCallsWouldFail(t *testing.T) {
	for failure, want := range map[string]string{
		"connect: dial tcp 127.0.0.1:3306: connect: connection refused": "stock is unreachable: connection refused.",
		"cannot connect with env:STOCK: authentication failed":          "stock is failing: cannot connect with env:STOCK: authentication failed.",
		"ERROR: out of memory (SQLSTATE 53200)":                         "The check for lost commits at stock is failing: ERROR: out of memory (SQLSTATE 53200).",
	} {
		if found := Diagnose(withStock(&decreev1.Load{CommitCheckError: "check commits: " + failure})).Troubles; len(found) != 1 || found[0].Problem != want {
			t.Errorf("got %+v, want %q", found, want)
		}
	}
}

func TestAPassedCheckOverridesOnlyConnectionErrors(t *testing.T) {
	for failure, want := range map[string]string{refusedByPostgres: "", "context deadline exceeded": "participant"} {
		for _, l := range []*decreev1.Load{
			{CommitCheckError: failure}, {Down: true, Unfinished: 1, LastError: failure}, {RecentFailures: 9, RecentTransactions: 9, RecentError: failure},
		} {
			o := withStock(l)
			o.checked(&decreev1.CheckResponse{Reachable: true, Recovers: true})
			if d := Diagnose(o); kinds(d) != want || (d.Severity == Healthy) != (want == "") {
				t.Errorf("%v: %+v", l, d)
			}
		}
	}
}

func TestADatabaseThatHasRolledBackIsNoLongerUnreachable(t *testing.T) {
	o := withStock(&decreev1.Load{RecentFailures: 9, RecentTransactions: 9, RecentError: refusedByPostgres})
	aborted := &decreev1.Transaction{
		Decided: &decreev1.Stamp{Time: timestamppb.New(o.At)},
		Reason:  &decreev1.AbortReason{Code: decreev1.AbortCode_ABORT_CODE_UNAVAILABLE, Participant: "stock", Detail: refusedByPostgres},
	}
	for _, want := range []string{"participant", ""} {
		o.Refusals = Refusals(slices.Values([]*decreev1.Transaction{aborted}), o.At, nil)
		if got := kinds(Diagnose(o)); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
		aborted.Finished = aborted.GetDecided()
	}
}

func TestAnOutageDoesNotHideUnrelatedProblems(t *testing.T) {
	o := withStock(&decreev1.Load{CheckingCommits: true, LeftPrepared: 1, SetAside: 1, SetAsideError: "permission denied"})
	o.checked(&decreev1.CheckResponse{Error: refusedByPostgres})
	o.Refusals = []Refusal{{Participant: "bank", Detail: "lock timeout", Locked: true}}
	o.requestsFail("BUSY", "the leader's disk is nearly full")
	if d := Diagnose(o); kinds(d) != "participant lock failover prepared delivery requests" {
		t.Errorf("%+v", d)
	}
	o.requestsFail("BUSY", `too many transactions are waiting for participant "stock"`)
	if d := Diagnose(o); strings.Contains(kinds(d), "requests") {
		t.Errorf("a consequence is repeated: %+v", d)
	}
}

func TestAParticipantsExpiredCertificateIsNamed(t *testing.T) {
	o := withStock(&decreev1.Load{})
	o.checked(&decreev1.CheckResponse{Error: "authentication handshake failed: " +
		"x509: certificate has expired or is not yet valid: current time 2026-12-24T14:04:43Z is after 2026-12-24T14:04:37Z"})
	found := Diagnose(o).Troubles
	if len(found) != 1 || !strings.Contains(found[0].Problem, "The certificate of stock expired at 2026-12-24T14:04:37Z") ||
		!strings.Contains(found[0].Remedy, "decree cert issue participant stock --replace") {
		t.Errorf("%+v", found)
	}
}

// The participant accepts every commit except one.
func TestAStuckTransactionIsReportedUnlessItsParticipantIs(t *testing.T) {
	o := withStock(&decreev1.Load{})
	o.delivers("young", time.Second)
	o.delivers("old", 8*time.Minute)
	if found := Diagnose(o).Troubles; len(found) != 1 || found[0].Problem != "A transaction has been waiting for a participant for 8 minutes." ||
		!strings.HasSuffix(found[0].Remedy, "decree tx show old") {
		t.Errorf("%+v", found)
	}
	o.checked(&decreev1.CheckResponse{Error: "connection refused"})
	if found := Diagnose(o).Troubles; len(found) != 1 || found[0].Problem != "stock has been unreachable for 8 minutes: connection refused." {
		t.Errorf("want each cause reported once: %+v", found)
	}
}

func TestOrderAndSeverity(t *testing.T) {
	damage := func(o *Observation) {
		o.Damaged = []*decreev1.Transaction{{Branches: []*decreev1.Branch{{Participant: "stock", Receipt: decreev1.Receipt_RECEIPT_HEURISTIC_ABORT}}}}
	}
	follower := func(s *decreev1.StatusResponse) func(*Observation) {
		s.Node, s.Leader = "n2", "n1"
		return func(o *Observation) { o.Views = append(o.Views, &decreev1.View{Node: "n2", Status: s}) }
	}
	lostLog := func(halted bool) func(*Observation) {
		return func(o *Observation) {
			o.Best.LostLog = &decreev1.LostLog{Halted: halted, Findings: []*decreev1.Finding{{Participant: "stock", Commits: 1}}}
		}
	}
	busy := func(o *Observation) { o.requestsFail("BUSY", "") }
	stopped := func(o *Observation) { o.checked(&decreev1.CheckResponse{Error: refusedByPostgres}) }
	type faults = []func(*Observation)
	for _, c := range []struct {
		faults   faults
		kinds    string
		severity Severity
	}{
		{nil, "", Healthy},
		{faults{stopped, damage}, "damage participant", Damaged},
		{faults{busy, func(o *Observation) { o.Best.DiskLowInSeconds = 3600 }}, "requests disk-filling", NeedsAttention},
		{faults{busy, func(o *Observation) { o.Best.DiskLow = true }}, "disk requests", Stopped},
		{faults{follower(&decreev1.StatusResponse{DiskLow: true})}, "disk", NeedsAttention},
		{faults{follower(&decreev1.StatusResponse{AccessFileStale: true})}, "access-file", NeedsAttention},
		{faults{stopped, damage, func(o *Observation) { o.Best.Leader = "" }}, "election damage", Stopped},
		{faults{lostLog(false)}, "lost-log", NeedsAttention},
		{faults{lostLog(false), damage}, "lost-log damage", Damaged},
		{faults{lostLog(true), damage}, "lost-log", Stopped},
	} {
		o := withStock(&decreev1.Load{})
		for _, add := range c.faults {
			add(&o)
		}
		if d := Diagnose(o); kinds(d) != c.kinds || d.Severity != c.severity {
			t.Errorf("got %q with severity %d, want %q with %d", kinds(d), d.Severity, c.kinds, c.severity)
		}
	}
}

// The views determine which nodes must be started and whether a quorum remains.
func TestNodeTroubles(t *testing.T) {
	now := time.Now()
	up := func(id string) *decreev1.View {
		return &decreev1.View{Node: id, Status: &decreev1.StatusResponse{Node: id}}
	}
	down := func(id string) *decreev1.View { return &decreev1.View{Node: id, Error: "refused"} }
	expired := func(id string) *decreev1.View { return &decreev1.View{Node: id, Error: "tls: certificate has expired"} }
	old := up("n2")
	old.CertificateUntil = timestamppb.New(now.Add(-time.Hour))
	type views = []*decreev1.View
	for _, c := range []struct {
		name, leader string
		views        views
		want         string
	}{
		{"all answer", "n1", views{up("n2"), up("n3"), up("n4")}, ""},
		{"the others were not asked", "n1", nil, ""},
		{"one is down", "n1", views{down("n2"), up("n3"), up("n4")}, "n2 (at-n2) is unreachable."},
		{"one is down at an endpoint", "n1", views{down("host:7102"), up("n3"), up("n4")}, "n2 (at-n2) is unreachable."},
		{"a non-voter is down too", "n1", views{up("n2"), down("n4"), down("n3")}, "n3 (at-n3) and n4 (at-n4) are unreachable."},
		{"a majority is down", "", views{down("n3"), down("n2"), up("n4")}, "n2 (at-n2) and n3 (at-n3) are unreachable, and a quorum needs 2 of 3 nodes."},
		{"no leader", "", views{up("n2"), up("n3"), up("n4")}, Leaderless().Problem},
		{"no leader despite a quorum", "", views{up("n2"), down("n3"), up("n4")}, Leaderless().Problem + " n3 (at-n3) is unreachable."},
		{"an expired certificate", "n1", views{old, up("n3"), up("n4")}, "The certificate of n2 has expired."},
		{"a rejected certificate", "n1", views{up("n2"), expired("n3"), down("n4")}, "The certificate of n3 has expired. n4 (at-n4) is unreachable."},
		{"rejected certificates at endpoints", "", views{expired("b:1"), expired("c:1"), up("n4")},
			"The certificate of the node at b:1 has expired. The certificate of the node at c:1 has expired."},
	} {
		o := Observation{At: now, Best: &decreev1.StatusResponse{Node: "n1", Leader: c.leader}, Views: append(c.views, up("n1"))}
		for _, id := range []string{"n1", "n2", "n3", "n4"} {
			o.Best.Nodes = append(o.Best.Nodes, &decreev1.Node{Id: id, RaftAddress: "at-" + id, Voter: id != "n4"})
		}
		var problems []string
		for _, x := range Diagnose(o).Troubles {
			problems = append(problems, x.Problem)
		}
		if got := strings.Join(problems, " "); got != c.want {
			t.Errorf("%s: %q, want %q", c.name, got, c.want)
		}
	}
}

func TestPauseIsTheOnlyTroubleOfAPausedParticipant(t *testing.T) {
	paused := txn.PausedError("stock").Error()
	o := withStock(&decreev1.Load{CheckingCommits: true})
	o.Participants[0].PausedSince = timestamppb.New(o.At.Add(-time.Hour))
	o.checked(&decreev1.CheckResponse{Error: paused})
	o.requestsFail("BUSY", paused+": try again in 1s")
	if d := Diagnose(o); kinds(d) != "paused" || d.Severity != NeedsAttention || !strings.Contains(d.Troubles[0].Remedy, "decree participant resume stock") {
		t.Errorf("the diagnosis is %+v", d)
	}
	o.Views[0].Loads[0].Unfinished = 1
	if d := Diagnose(o); kinds(d) != "paused" || !strings.Contains(d.Troubles[0].Problem, "not safe yet") {
		t.Errorf("with an unfinished transaction, the diagnosis is %+v", d)
	}
	o = withStock(&decreev1.Load{})
	if o.requestsFail("BUSY", paused+": try again in 1s"); Diagnose(o).Severity != Healthy {
		t.Errorf("after the pause, the diagnosis is %+v", Diagnose(o))
	}
}

func TestRunsOfOneRequestWaitAsOneTransaction(t *testing.T) {
	o := withStock(&decreev1.Load{})
	add := func(n int, edit func(*decreev1.Transaction)) {
		for range n {
			o.delivers("id", time.Hour)
			edit(o.Delivering[len(o.Delivering)-1])
			o.Participants[0].Unfinished++
		}
	}
	want := func(text string) {
		t.Helper()
		if found := Diagnose(o).Troubles; len(found) != 1 || !strings.Contains(found[0].Problem+" "+found[0].Lost, text) {
			t.Errorf("got %+v, want %q", found, text)
		}
	}
	add(9, func(t *decreev1.Transaction) { t.Key = "order-1" })
	want("A transaction has been waiting")
	o.checked(&decreev1.CheckResponse{Error: refusedByPostgres})
	want(". 1 transaction is waiting for it.")

	add(2, func(t *decreev1.Transaction) { t.Key, t.Owner = "order-1", "client/other" })
	add(2, func(*decreev1.Transaction) {})
	add(1, func(t *decreev1.Transaction) { t.Batch = t.GetTxid() })
	add(1, func(t *decreev1.Transaction) { t.Branches[0].Receipt = decreev1.Receipt_RECEIPT_DONE })
	want(". 4 transactions are waiting for it.")

	add(MaxListed-len(o.Delivering), func(t *decreev1.Transaction) { t.Key = "order-1" })
	want(". At least 4 transactions are waiting for it.")
}

func TestNoTroubleDeniesTheLossThatAnotherReports(t *testing.T) {
	o := withStock(&decreev1.Load{ServerWarning: "the DSN leads to a server that decree refuses", SetAside: 1, RecentFailures: 9, RecentTransactions: 9})
	o.Damaged = []*decreev1.Transaction{{Branches: []*decreev1.Branch{{Participant: "stock", Receipt: decreev1.Receipt_RECEIPT_HEURISTIC_ABORT}}}}
	o.Refusals = []Refusal{{Participant: "bank", Detail: "lock timeout", Locked: true}}
	o.Best.DiskLowInSeconds = 3600
	d := Diagnose(o)
	if kinds(d) != "damage disk-filling lock participant dsn delivery" {
		t.Errorf("the troubles are %s", kinds(d))
	}
	for _, found := range d.Troubles {
		if strings.Contains(found.Lost, "Nothing is lost") {
			t.Errorf("%+v", found)
		}
	}
}

func TestATimeoutIsNoEvidenceThatAParticipantHasStopped(t *testing.T) {
	for _, failure := range []string{
		"context deadline exceeded", "no answer within 3s", "no response within 5s (the server's --delivery-timeout)",
		"ERROR: canceling statement due to statement timeout (SQLSTATE 57014)", "dial tcp 10.0.0.7:5432: i/o timeout",
	} {
		o := withStock(&decreev1.Load{Down: true, Unfinished: 1, LastError: failure})
		d := Diagnose(o)
		if len(d.Troubles) != 1 || !strings.HasPrefix(d.Troubles[0].Problem, "stock is timing out: ") || d.Participants[0].GetState() != "failing" ||
			!strings.HasPrefix(d.Troubles[0].Remedy, "Check whether the database of stock is waiting for a lock") {
			t.Errorf("%s: %+v", failure, d)
		}
		tx := &decreev1.Transaction{State: decreev1.State_STATE_COMMITTING, Branches: []*decreev1.Branch{{Participant: "stock", LastError: failure}}}
		if v := Verdict(&decreev1.GetTimelineResponse{Transaction: tx}, Circumstances{At: o.At}); !strings.HasPrefix(v.Remedy, "Check whether stock ") {
			t.Errorf("%s: %+v", failure, v)
		}
	}
}

func TestANodeThatTimesOutMayBeRunning(t *testing.T) {
	for failure, want := range map[string]bool{"context deadline exceeded": true, "connection refused": false} {
		o := withStock(&decreev1.Load{})
		o.Best.Nodes = []*decreev1.Node{{Id: "n1", Voter: true}, {Id: "n2"}}
		o.Views = append(o.Views, &decreev1.View{Node: "n2", Error: failure})
		if found := Diagnose(o).Troubles; len(found) != 1 || strings.Contains(found[0].Remedy, "may be running") != want {
			t.Errorf("%s: %+v", failure, found)
		}
	}
}
