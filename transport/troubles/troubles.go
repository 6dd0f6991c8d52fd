// Package troubles diagnoses a cluster's problems. decree status and the web UI each collect an [Observation],
// and show what [Diagnose] returns. [Verdict] explains one transaction.
// The package works only on the data passed to it and makes no requests.
package troubles

import (
	"cmp"
	"fmt"
	"regexp"
	"strings"
	"time"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

// Trouble is a problem that needs an operator. Its three sentences say what is wrong and where,
// what that means for transactions or data, and what to do. Lost never says that nothing is lost, because one trouble is
// no evidence against other losses.
type Trouble struct {
	Kind    string `json:"kind"`
	Subject string `json:"subject,omitempty"` // the node, participant, transaction or kind of request
	Problem string `json:"problem"`
	Lost    string `json:"lost"`
	Remedy  string `json:"remedy"`
}

// Serious reports whether the trouble can explain failing requests or concerns data. The reports
// of [Clients] come after such a trouble, but before mere warnings.
func (t Trouble) Serious() bool {
	switch t.Kind {
	case "node", "disk-filling", "access-file", "delivery", "transaction", "replication", "leadership", "restart", "voters", "dsn", "backup":
		return false
	}
	return true
}

const noneRuns = "No transactions can run."

// Expired reports that a node's certificate has expired. where names the node in the message.
func Expired(subject, where string) Trouble {
	return Trouble{
		Kind: "certificate", Subject: subject, Problem: "The certificate of " + where + " has expired.",
		Lost: "New connections to it fail.", Remedy: "Issue a new one (decree cert issue node ID --replace) and replace the node's files; the node reloads them automatically.",
	}
}

// Majority reports unreachable nodes that leave the cluster without a quorum.
func Majority(silent []string, voters int) Trouble {
	return Trouble{
		Kind: "majority", Subject: strings.Join(silent, ", "),
		Problem: fmt.Sprintf("%s unreachable, and a quorum needs %d of %d nodes.", OneOrMore(silent, "is", "are"), voters/2+1, voters),
		Lost:    noneRuns, Remedy: "Start " + ids(silent) + "; the cluster resumes automatically.",
	}
}

// Leaderless reports that the nodes respond but have not elected a leader in the usual time.
func Leaderless() Trouble {
	return Trouble{
		Kind: "election", Problem: "The nodes are running but cannot elect a leader, because they cannot reach each other.",
		Lost: noneRuns, Remedy: "Run decree doctor on each node's machine.",
	}
}

// Nodes reports unreachable nodes in a cluster that still has a quorum.
func Nodes(silent []string) Trouble {
	return Trouble{
		Kind: "node", Subject: strings.Join(silent, ", "), Problem: OneOrMore(silent, "is", "are") + " unreachable.",
		Lost: "The other nodes keep working. If a node has exited, read the last line of its log first.", Remedy: "Start " + ids(silent) + " before another one fails.",
	}
}

// Endpoints describes addresses that the caller named and that do not respond, when they cannot be
// matched to members. membersUp says that every member has responded at another address.
func Endpoints(failed []string, membersUp, restored bool) Trouble {
	t := Trouble{
		Kind: "node", Subject: strings.Join(failed, ", "), Problem: OneOrMore(failed, "is", "are") + " unreachable.",
		Lost:   "The other nodes keep working.",
		Remedy: "List the members with decree cluster status, start those that are down, and remove other addresses from --endpoints or the context.",
	}
	if membersUp {
		t.Problem = OneOrMore(failed, "is", "are") + " unreachable, but every member of the cluster is running."
		t.Lost, t.Remedy = "Requests go to the other addresses.", "Correct the addresses in --endpoints or the context, or check your network path to them."
	}
	if restored {
		t.Lost = "The restored cluster keeps working."
		t.Remedy += " Never start a node from before the restore with its old data; add it again with an empty data directory."
	}
	return t
}

// damages holds the description and the consequence of each heuristic outcome.
var damages = map[decreev1.Receipt][2]string{
	decreev1.Receipt_RECEIPT_HEURISTIC_ABORT:  {"rolled back or lost a branch that should have committed.", "That participant is missing the change."},
	decreev1.Receipt_RECEIPT_HEURISTIC_COMMIT: {"committed a branch that should have been rolled back.", "That participant has a change that it should not have."},
	decreev1.Receipt_RECEIPT_HEURISTIC_HAZARD: {"cannot determine the outcome of a prepared branch: it was ended manually, the data was restored, or an application stopped while finishing it.", "The change may be lost at that participant."},
}

// Damage returns a Trouble for each damaged branch of t that no operator has resolved.
func Damage(t *decreev1.Transaction) (found []Trouble) {
	for _, b := range t.GetBranches() {
		if trouble, damaged := branchDamage(t, b); damaged {
			found = append(found, trouble)
		}
	}
	return found
}

func branchDamage(t *decreev1.Transaction, b *decreev1.Branch) (Trouble, bool) {
	words, damaged := damages[b.GetReceipt()]
	found := Trouble{
		Kind: "damage", Subject: t.GetTxid(), Problem: b.GetParticipant() + " " + words[0], Lost: words[1] + HeldBack(t),
		Remedy: fmt.Sprintf("Repair the participant's data, then run decree tx resolve %s --branch %d", t.GetTxid(), b.GetNumber()),
	}
	if b.GetResendable() {
		if b.GetReceipt() == decreev1.Receipt_RECEIPT_HEURISTIC_HAZARD {
			found.Problem, found.Lost = b.GetParticipant()+" may or may not have carried out a request.", "decree has kept the request but does not retry it."
		}
		found.Remedy = fmt.Sprintf("Check the service's records, then resend or resolve the request; see decree delivery show %s/%d", t.GetTxid(), b.GetNumber())
	}
	return found, damaged && b.GetResolved() == 0
}

// Disk reports that a node's disk is full.
func Disk(s *decreev1.StatusResponse) Trouble {
	t := Trouble{
		Kind: "disk", Subject: s.GetNode(), Problem: "The disk of " + s.GetNode() + " is full (" + Room(s.GetDiskFree()) + " free).",
		Lost: "It could not work as the leader.", Remedy: "Free up disk space; " + s.GetNode() + " resumes automatically.",
	}
	if s.GetNode() == s.GetLeader() {
		t.Lost = "New transactions are rejected."
	}
	return t
}

// DiskFilling is the warning for a node whose history will fill its disk within a day.
func DiskFilling(s *decreev1.StatusResponse) Trouble {
	return Trouble{
		Kind: "disk-filling", Subject: s.GetNode(),
		Problem: fmt.Sprintf("At the current rate, the disk of %s will be full in about %s (%s free, %s of transaction history).",
			s.GetNode(), roughDuration(time.Duration(s.GetDiskLowInSeconds())*time.Second), Room(s.GetDiskFree()), Room(s.GetHistoryBytes())),
		Lost:   "New transactions will be rejected then.",
		Remedy: "Add disk space, or lower the retention setting on every node.",
	}
}

// AccessFiles reports the nodes that cannot reload their access file. A status may be nil.
func AccessFiles(statuses []*decreev1.StatusResponse) (found []Trouble) {
	for _, s := range statuses {
		if s.GetAccessFileStale() {
			found = append(found, Trouble{
				Kind: "access-file", Subject: s.GetNode(), Problem: s.GetNode() + " cannot reload its access file.",
				Lost:   "It still applies the earlier tokens and limits, and would not start again with this file.",
				Remedy: "Run decree config check on that node, and correct the file.",
			})
		}
	}
	return found
}

// Room formats a number of bytes in MiB or GiB.
func Room(free uint64) string {
	if free >= 10<<30 {
		return fmt.Sprintf("%d GiB", free>>30)
	}
	return fmt.Sprintf("%d MiB", free>>20)
}

// outageTrouble reports a failing or unreachable participant, including how long it has been failing.
// waiting is the result of [participantState.waiting].
func outageTrouble(p *decreev1.Participant, failure, waiting string, since, now time.Time) Trouble {
	name, cause := p.GetName(), Cause(failure)
	t := Trouble{
		Kind: "participant", Subject: name, Problem: name + " is " + symptom(cause) + ": " + cause + ".",
		Lost: outageEffect(p, waiting), Remedy: remedy(p, failure),
	}
	if waited := now.Sub(since); !since.IsZero() && waited >= time.Minute {
		t.Problem = fmt.Sprintf("%s has been %s for %s: %s.", name, symptom(cause), roughDuration(waited), cause)
	}
	if end := expiry.FindStringSubmatch(failure); end != nil {
		t.Kind, t.Problem = "certificate", "The certificate of "+name+" expired at "+end[1]+", so decree cannot connect to it."
	}
	if tables := MissingTables(failure); tables != "" {
		t.Problem = "The database of " + name + " is missing decree's marker tables (" + tables + ")."
		t.Remedy = "If you are restoring a dump, finish that first. If its schema was reset, restore them with decree participant apply -f FILE, or repeat decree participant put " + name + ". Otherwise, check its DSN."
	}
	return explainServer(t, failure)
}

// outageEffect says what a failing participant means for transactions. A database may come back
// from a replica or a backup, so decree cannot promise that it still has its commits.
func outageEffect(p *decreev1.Participant, waiting string) string {
	const unchecked = " decree checks for lost commits when the database is working again."
	const aborts = "Transactions that use it abort."
	switch {
	case p.GetDriver() == "xa" && waiting == "":
		return "Any branch that is prepared there keeps its locks."
	case p.GetDriver() == "xa":
		return waiting + " Prepared branches keep their locks."
	case isDatabase(p):
		return cmp.Or(waiting, aborts) + unchecked
	default:
		return cmp.Or(waiting, aborts)
	}
}

func isDatabase(p *decreev1.Participant) bool {
	return p.GetDriver() == "postgres" || p.GetDriver() == "mysql"
}

var missingTables = regexp.MustCompile(`marker tables are missing \(([a-z_, ]+)\)`)

// MissingTables returns the list of marker tables that an SQL driver's error reports as
// missing, or "" for any other error.
func MissingTables(failure string) string {
	if match := missingTables.FindStringSubmatch(failure); match != nil {
		return match[1]
	}
	return ""
}

// silent matches the errors of a participant that does not respond, as opposed to one that rejects
// requests.
var silent = regexp.MustCompile(`(?i)refused$|deadline|time(d )?out|EOF|no answer|deliveries to it fail|reporting to decree|` + noConnection)

// Silent reports whether cause indicates that a participant is stopped or does not respond in time. For any other
// cause, it is running and needs to be fixed.
func Silent(cause string) bool {
	// A call to a broker with an alarm times out, although the broker is running.
	return cause == "" || silent.MatchString(cause) && !strings.Contains(cause, "resource alarm")
}

// timeout matches the errors of a call that has not returned in time.
var timeout = regexp.MustCompile(`(?i)deadline|time(d )?out|no (answer|response)`)

// These are the symptoms of a participant whose calls fail.
const (
	unreachable = "unreachable"
	timingOut   = "timing out" // It may be stopped, cut off, overloaded or waiting for a lock.
	failing     = "failing"
)

// symptom returns what a cause proves about a participant.
func symptom(cause string) string {
	switch {
	case cause != "" && Disconnected(cause), strings.Contains(cause, "reporting to decree"):
		return unreachable
	case timeout.MatchString(cause) && !strings.Contains(cause, "resource alarm"):
		return timingOut
	default:
		return failing
	}
}

// advice says what to do about the service or database whose calls fail with a cause, which may be empty.
func advice(what, cause string) string {
	const retries = "; decree retries automatically."
	switch {
	case symptom(cause) == unreachable:
		return "Start " + what + retries
	case symptom(cause) == timingOut, cause == "":
		return "Check whether " + what + " is waiting for a lock, overloaded or unreachable" + retries
	default:
		return "Fix " + what + retries
	}
}

// remedy returns the advice for a failing participant.
func remedy(p *decreev1.Participant, failure string) string {
	name := p.GetName()
	at := hostingNode.FindStringSubmatch(failure)
	switch driver := p.GetDriver(); {
	case driver == "xa":
		return RunApplication(name)
	case expiry.MatchString(failure):
		return "Issue a new one (decree cert issue participant " + name + " --replace) and replace its files; decree retries automatically."
	case at != nil:
		return "Transfer leadership back (decree cluster transfer-leader " + at[1] + "), or run the participant as a separate process (decree participant " + driver + " --help)."
	case isDatabase(p) && lockTimeout.MatchString(failure):
		return "In the database of " + name + ", find the statement that is locking decree's tables or waiting to, such as a restore or a rebuild. " +
			"If it does not end, cancel it, and repeat it after decree participant pause " + name + "."
	case isDatabase(p):
		return advice("the database of "+name, Cause(failure))
	default:
		return advice(name+serviceAddress(p), Cause(failure))
	}
}

// RunApplication is the advice for an XA participant whose branches no instance finishes.
func RunApplication(name string) string {
	return "Run an instance of the application that can reach both " + name + " and decree; it finishes the branches automatically."
}

// lockTimeout matches the errors of PostgreSQL and MySQL for a lock that was not granted in time.
var lockTimeout = regexp.MustCompile(`SQLSTATE 55P03|Error 1205\b`)

// expiry matches the error for a service's expired certificate, and captures the time.
var expiry = regexp.MustCompile(`certificate has expired .*is after (\S+\d\dZ)`)

// hostingNode captures the ID of the node that hosts an in-process participant.
var hostingNode = regexp.MustCompile(`go on once (\S+) leads`)

// roughDuration formats a duration in whole minutes, hours or days, so that a message does not change
// every second.
func roughDuration(d time.Duration) string {
	n, unit := int(d/time.Minute), "minute"
	switch {
	case n >= 48*60:
		n, unit = n/60/24, "day"
	case n >= 2*60:
		n, unit = n/60, "hour"
	}
	if n == 1 {
		return "1 " + unit
	}
	return fmt.Sprintf("%d %ss", n, unit)
}

// wrapping matches the prefixes that gRPC and the system add to the cause of a connection error.
var wrapping = regexp.MustCompile(`^.*(desc = |Error while dialing: |: connect: |: write: |: read: |: lookup \S+ on \S+: |open participant "[^"]*": |check commits: |\w+ [0-9a-f-]{36}/\d+: )`)

// grpcCode matches the status code at the end of an error.
var grpcCode = regexp.MustCompile(` \([A-Z][A-Za-z]+\)$`)

// unmarked removes the marks that participants.Quote puts around a participant's own text.
var unmarked = strings.NewReplacer("«", "", "»", "")

// Cause returns the last part of an error, without the wrapping that gRPC and the system add. Quotes
// that belong to the cause are kept, because it may end in a command for the operator to copy.
func Cause(failure string) string {
	cause := strings.Trim(grpcCode.ReplaceAllString(wrapping.ReplaceAllString(unmarked.Replace(failure), ""), ""), ". ")
	if (strings.Count(cause, `"`)-strings.Count(cause, `\"`))%2 == 1 {
		// Removing the wrapping left the closing quote of a gRPC description behind.
		cause = strings.TrimSuffix(cause, `"`)
	} else if inner, quoted := strings.CutPrefix(cause, `"`); quoted && strings.Index(inner, `"`) == len(inner)-1 {
		cause = strings.TrimSuffix(inner, `"`)
	}
	return strings.Trim(cause, ". ")
}

// serviceAddress returns a service's address in parentheses. It returns "" for an in-process
// participant, and for a database, whose address is secret.
func serviceAddress(p *decreev1.Participant) string {
	for _, field := range []string{"target", "url"} {
		if address := p.GetConfig().GetFields()[field].GetStringValue(); address != "" {
			return " (" + address + ")"
		}
	}
	return ""
}

// OneOrMore joins names and appends the singular or plural form of a verb.
func OneOrMore(names []string, one, more string) string {
	if len(names) == 1 {
		return names[0] + " " + one
	}
	return And(names) + " " + more
}

// ids lists nodes by ID, without their addresses.
func ids(nodes []string) string {
	var all []string
	for _, n := range nodes {
		id, _, _ := strings.Cut(n, " ")
		all = append(all, id)
	}
	return And(all)
}

// And joins names in the form "a, b and c".
func And(names []string) string {
	if len(names) < 2 {
		return strings.Join(names, "")
	}
	return strings.Join(names[:len(names)-1], ", ") + " and " + names[len(names)-1]
}
