package troubles

import (
	"fmt"
	"regexp"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

var disconnected = regexp.MustCompile(`(?i)connection refused|unreachable|no such host|reset by peer|EOF$|starting or stopping|go on once`)

// Disconnected reports whether an error says that there was no connection. A participant that
// passes a check has recovered from that, but not necessarily from a timeout or a refusal.
func Disconnected(failure string) bool {
	return failure == "" || disconnected.MatchString(Cause(failure))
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
		Lost:    "Nothing is lost, but these transactions aborted.",
		Remedy:  "To find the cause, run decree participant check " + name + " and decree tx list --participant " + name,
	}
}

// Failover describes a participant whose commits have not all been checked since its database failed over.
func Failover(name string) Trouble {
	return Trouble{
		Kind: "failover", Subject: name,
		Problem: "The database of " + name + " has failed over, and decree has not finished checking it for lost commits.",
		Lost:    "Recent commits may be missing there.",
		Remedy:  "Wait for the check, which reports each lost commit as damage. If it does not finish, run decree participant check " + name,
	}
}

// formerPrimary matches the error of an SQL driver that refuses a replaced server.
var formerPrimary = regexp.MustCompile(`the server is not the current primary(: [^;]*)?`)

// damagesListed is the most damaged branches at one participant that are reported one by one.
const damagesListed = 3

// Damages reports the unresolved damage in transactions. Many branches at one participant become
// one trouble, whose subject is the first of their transactions. more says that the list is incomplete.
func Damages(damaged []*decreev1.Transaction, more bool) (found []Trouble) {
	var names []string
	at, resendable := map[string][]Trouble{}, map[string]bool{}
	for _, t := range damaged {
		for _, b := range t.GetBranches() {
			if trouble, ok := branchDamage(t, b); ok {
				name := b.GetParticipant()
				resendable[name] = resendable[name] || b.GetResendable()
				if at[name] = append(at[name], trouble); len(at[name]) == 1 {
					names = append(names, name)
				}
			}
		}
	}
	for _, name := range names {
		if len(at[name]) <= damagesListed {
			found = append(found, at[name]...)
			continue
		}
		count := fmt.Sprint(len(at[name]))
		if more {
			count = "At least " + count
		}
		all := Trouble{
			Kind: "damage", Subject: at[name][0].Subject,
			Problem: count + " transactions are damaged at " + name + ", which can happen when a database fails over or is restored.",
			Lost:    "Its data may not match their outcomes.",
			Remedy: "List them with decree tx list --damaged --participant " + name + ", repair the data, then run decree delivery resolve --participant " +
				name + " --state damaged --as decided --reason TEXT",
		}
		if resendable[name] {
			all.Problem = count + " transactions are damaged at " + name + "."
			all.Remedy = "Check the service's records, then resend or resolve the requests; see decree delivery list --participant " + name + " --state damaged"
		}
		found = append(found, all)
	}
	return found
}
