package troubles

import (
	"cmp"
	"fmt"
	"regexp"
	"strings"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

// noConnection matches the causes for a server that is not there. The last two are those of a Unix socket.
const noConnection = `unreachable|no such host|cannot resolve the host|no route to host|reset by peer|starting or stopping|go on once|` +
	`socket does not exist|^no such file or directory$`

var disconnected = regexp.MustCompile(`(?i)connection refused|EOF$|` + noConnection)

// Disconnected reports whether an error says that there was no connection. A participant that
// passes a check has recovered from that, but not necessarily from a timeout or a refusal.
func Disconnected(failure string) bool {
	return failure == "" || disconnected.MatchString(Cause(failure))
}

// setupError matches the no votes of the SQL drivers that no business rule explains: the SQLSTATE classes for a
// missing table or permission, an unsupported feature, a read-only server and exhausted resources, and a branch
// that the application prepared in the wrong way.
var setupError = regexp.MustCompile(`(\(SQLSTATE |Error \d+ \()(0A|25|28|3D|3F|42|5[3-8]|XX)\w{3}\)|` +
	`is not prepared|points at another database|cannot end (it|the branch)`)

// Declining reports whether a participant's recent aborts are its own decision, such as "sold out". That is
// not a fault, however often it happens.
func Declining(l *decreev1.Load) bool {
	return l.GetRecentRefused() && !setupError.MatchString(l.GetRecentError())
}

// Failing describes a participant at which nearly all recent transactions have failed.
func Failing(l *decreev1.Load) Trouble {
	name := l.GetParticipant()
	count := fmt.Sprintf("%d of the last %d", l.GetRecentFailures(), l.GetRecentTransactions())
	if l.GetRecentFailures() == l.GetRecentTransactions() {
		count = fmt.Sprintf("The last %d", l.GetRecentFailures())
	}
	return Trouble{
		Kind: "participant", Subject: name,
		Problem: count + " transactions at " + name + " failed: " + Cause(l.GetRecentError()) + ".",
		Lost:    "These transactions aborted.",
		Remedy:  "To find the cause, run decree participant check " + name + " and decree tx list --participant " + name,
	}
}

// Failover describes a participant whose commits have not all been checked since a failover or a missing commit.
func Failover(name string) Trouble {
	return Trouble{
		Kind: "failover", Subject: name,
		Problem: "The database of " + name + " has failed over or lacks a commit, and decree has not finished checking it for lost commits.",
		Lost:    "Recent commits may be missing there.",
		Remedy:  "Wait for the check, which reports each lost commit as damage. If it does not finish, run decree participant check " + name,
	}
}

// failingCommitCheck describes a database that works, except for the check for lost commits.
func failingCommitCheck(name, failure string) Trouble {
	return explainServer(Trouble{
		Kind: "participant", Subject: name,
		Problem: "The check for lost commits at " + name + " is failing: " + Cause(failure) + ".",
		Lost:    "A loss would go unnoticed until it works again.",
		Remedy:  "Fix the database of " + name + "; decree retries automatically.",
	}, failure)
}

// movedDSN describes a DSN that does not lead to the server in use.
func movedDSN(name, warning string) Trouble {
	problem, _, _ := strings.Cut(strings.TrimPrefix(warning, "the DSN "), "; point the DSN")
	t := Trouble{
		Kind: "dsn", Subject: name, Problem: "The DSN of " + name + " " + problem + ".",
		Lost:   "After a restart, decree may not reach that server.",
		Remedy: "Correct the DSN or its password, or finish moving the database.",
	}
	if command := acceptCommand.FindString(warning); command != "" {
		t.Remedy += " To move now and give up the commits that the other server lacks, run " + command
	}
	return t
}

// leftPrepared describes the prepared branches that decree leaves to an operator.
func leftPrepared(l *decreev1.Load) Trouble {
	what := "a prepared branch that decree will not end: "
	if n := l.GetLeftPrepared(); n > 1 {
		what = fmt.Sprintf("%d prepared branches that decree will not end. The oldest is ", n)
	}
	remedy := "Look up the outcome with decree tx show TXID, and commit or roll back the branch at the participant."
	if strings.Contains(l.GetLeftPreparedExample(), "decree tx ") { // That command checks the other databases first.
		remedy = "Run that command instead of ending the branch at the participant."
	}
	return Trouble{
		Kind: "prepared", Subject: l.GetParticipant(), Problem: l.GetParticipant() + " has " + what + l.GetLeftPreparedExample() + ".",
		Lost:   "Its rows stay locked.",
		Remedy: remedy + " The next scan clears this message.",
	}
}

// explainServer rewrites a participant's trouble if its driver refuses a database server.
func explainServer(t Trouble, failure string) Trouble {
	name := t.Subject
	command := cmp.Or(acceptCommand.FindString(failure), "decree participant accept-server "+name+" --reason TEXT")
	if why := formerPrimary.FindStringSubmatch(failure); why != nil {
		t.Problem = "decree refuses the database server of " + name + ", which is not the current primary" + why[1] + "."
		t.Remedy = "Point the DSN at the current primary. If that is permanently lost, give up its newer commits with " + command
		if strings.Contains(why[1], "still replicating") {
			t.Remedy = "Point the DSN at the current primary, or let this server catch up and run STOP REPLICA or ALTER SUBSCRIPTION ... DISABLE on it. To use it as it is, run " + command
		}
	}
	if by := twoPrimaries.FindStringSubmatch(failure); by != nil {
		t.Problem = "decree has stopped using " + name + ": two servers are writable, or were at the same time, and it cannot determine which is the primary" + by[1] + "."
		t.Lost = "Transactions that use it abort, and the two servers may have different commits."
		t.Remedy = "To stay, make the DSN of " + by[2] + " lead only to the first server. To move once the second has every commit, make the first read-only. " +
			"To move now and give up any commits that it lacks, run " +
			cmp.Or(acceptCommand.FindString(failure), "decree participant accept-server "+by[2]+" --reason TEXT")
	}
	return t
}

var acceptCommand = regexp.MustCompile(`decree participant accept-server [\w.-]+ (--server [\w.:/-]+ )?--reason TEXT`)

var twoPrimaries = regexp.MustCompile(`two servers are writable[^;(]*?( \([^;]*\))?; make the DSN of (\S+)`)

// formerPrimary matches the error of an SQL driver that refuses a replaced server.
var formerPrimary = regexp.MustCompile(`the server is not the current primary(: [^;]*)?`)

// damagesListed is the most damaged branches at one participant that are reported one by one.
const damagesListed = 3

// LostCommit reports whether a branch of a committed transaction lacks or may lack the commit, and no operator has resolved it.
func LostCommit(t *decreev1.Transaction, b *decreev1.Branch) bool {
	committed := t.GetState() == decreev1.State_STATE_COMMITTING || t.GetState() == decreev1.State_STATE_COMMITTED
	lost := b.GetReceipt() == decreev1.Receipt_RECEIPT_HEURISTIC_ABORT || b.GetReceipt() == decreev1.Receipt_RECEIPT_HEURISTIC_HAZARD
	return committed && lost && b.GetResolved() == 0
}

// IsBatch reports whether a transaction is a batch, which only holds the changes of its members.
func IsBatch(t *decreev1.Transaction) bool { return t.GetBatch() != "" && t.GetBatch() == t.GetTxid() }

// participantDamage sums up the damaged branches at one participant.
type participantDamage struct {
	name                 string
	troubles             []Trouble
	batches, lostCommits int
	resendable           bool
}

// Damages reports the unresolved damage in transactions. Many branches at one participant become
// one trouble, whose subject is the first of their transactions. more says that the list is incomplete.
func Damages(damaged []*decreev1.Transaction, more bool) (found []Trouble) {
	var all []*participantDamage
	at := map[string]*participantDamage{}
	for _, t := range damaged {
		for _, b := range t.GetBranches() {
			trouble, ok := branchDamage(t, b)
			if !ok {
				continue
			}
			d := at[b.GetParticipant()]
			if d == nil {
				d = &participantDamage{name: b.GetParticipant()}
				at[d.name], all = d, append(all, d)
			}
			d.troubles, d.resendable = append(d.troubles, trouble), d.resendable || b.GetResendable()
			if IsBatch(t) {
				d.batches++
			}
			if LostCommit(t, b) {
				d.lostCommits++
			}
		}
	}
	for _, d := range all {
		if len(d.troubles) <= damagesListed {
			found = append(found, d.troubles...)
		} else {
			found = append(found, d.summary(more))
		}
	}
	return found
}

func (d *participantDamage) summary(more bool) Trouble {
	members := len(d.troubles) - d.batches
	count := fmt.Sprintf("%d transactions are", cmp.Or(members, d.batches))
	if members == 1 {
		count = "1 transaction is"
	}
	if more {
		count = "At least " + count
	}
	// "tx list --damaged --participant" would also list transactions that are damaged only elsewhere.
	filter := "--participant " + d.name + " --state damaged"
	list := "decree delivery list " + filter
	if d.lostCommits == len(d.troubles) && members > 0 {
		list = "decree tx lost-commits --participant " + d.name
	}
	t := Trouble{
		Kind: "damage", Subject: d.troubles[0].Subject,
		Problem: count + " damaged at " + d.name + ", which can happen when a database fails over or is restored.",
		Lost:    "Its data may not match their outcomes.",
		Remedy:  "List them with " + list + ", repair the data, then run decree delivery resolve " + filter + " --as decided --reason TEXT",
	}
	if d.resendable {
		t.Problem = count + " damaged at " + d.name + "."
		t.Remedy = "Check the service's records, then resend or resolve the requests; see decree delivery list " + filter
	}
	return t
}
