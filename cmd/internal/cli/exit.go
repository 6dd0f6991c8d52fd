package cli

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"google.golang.org/grpc/codes"

	"github.com/decree-tx/decree/transport/client"
	"github.com/decree-tx/decree/transport/operatortoken"
)

// The exit codes, as ExitCodeHelp documents them. They are part of the interface:
// scripts branch on them.
const (
	ExitOK          = 0
	ExitFailed      = 1
	ExitUsage       = 2
	ExitAborted     = 3
	ExitUnknown     = 4
	ExitNotFound    = 5
	ExitUnavailable = 6
	ExitDamaged     = 7
)

// ExitCodeHelp describes the exit codes in help texts.
const ExitCodeHelp = `  0  success; for a transaction, it committed or reached the requested decision
  1  the request was rejected or failed
  2  invalid command line or configuration
  3  the transaction aborted, and none of its branches took effect
  4  the outcome is unknown; retry with the same idempotency key or txid
  5  the transaction, participant or node was not found
  6  no node was reachable or able to accept the request; nothing was changed
  7  a branch did not follow the decision and needs manual repair`

// usageError is a mistake on the command line, or in the configuration.
type usageError struct{ err error }

func (e *usageError) Error() string { return e.err.Error() }
func (e *usageError) Unwrap() error { return e.err }

// UsageError marks err as a mistake in the command line or the configuration, which gives
// ExitUsage.
func UsageError(err error) error { return &usageError{err} }

// Usagef is UsageError for a formatted message.
func Usagef(format string, args ...any) error {
	return &usageError{fmt.Errorf(format, args...)}
}

// exitCode returns the exit code for a command's error.
func exitCode(err error) int {
	var usage *usageError
	var program programExit
	var refusal *client.Error
	is := func(reasons ...error) bool {
		return slices.ContainsFunc(reasons, func(r error) bool { return errors.Is(err, r) })
	}
	switch {
	case err == nil:
		return ExitOK
	case errors.As(err, &program):
		return int(program)
	case errors.As(err, &usage):
		return ExitUsage
	case is(client.ErrDamaged) || damaged(err):
		return ExitDamaged
	case is(client.ErrAborted):
		return ExitAborted
	case is(client.ErrOutcomeUnknown, client.ErrUndecided):
		return ExitUnknown
	case is(client.ErrNotFound, client.ErrUnknownParticipant, client.ErrUnknownNode):
		return ExitNotFound
	case is(client.ErrUnavailable, client.ErrNotLeader, client.ErrBusy, client.ErrShuttingDown, client.ErrReadUnavailable, context.DeadlineExceeded),
		errors.As(err, &refusal) && refusal.Code == codes.DeadlineExceeded: // A single call reports its timeout in this form.
		return ExitUnavailable
	default:
		return ExitFailed
	}
}

// damaged reports whether err is an abort that a branch contradicted, or may have contradicted.
func damaged(err error) bool {
	var aborted *client.AbortedError
	return errors.As(err, &aborted) && aborted.Damage != client.NoDamage
}

// cancelMessage matches the parts of a client error that only repeat that it was cancelled.
var cancelMessage = regexp.MustCompile(`(: decree)?: context canceled \(canceled\)| \(context canceled(: stopped by a signal)?\)`)

// MarkChanged records that a command with several steps has begun to change the cluster. A later failure
// then never gives ExitUnavailable, which promises that nothing was changed.
func (e *Env) MarkChanged() { e.changed = true }

// report writes every problem to stderr, a line each, and returns the exit code. It does
// not repeat an outcome that was printed.
func (e *Env) report(err error) int {
	code := exitCode(err)
	if code == ExitUnavailable && e.changed {
		code = ExitFailed
		e.Advice = "the command stopped partway, and any changes that it made remain; check them and decree status before you run it again"
	}
	var shown *shownError
	if err == nil || errors.As(err, &shown) {
		return code
	}
	if e.Out.IsJSON() {
		e.reportJSON(err, code)
		return code
	}
	problems := flatten(err)
	if errors.Is(err, ErrStopped) {
		for i := range problems {
			problems[i] = "stopped: " + cancelMessage.ReplaceAllString(problems[i], "")
		}
	}
	if len(problems) > 1 {
		fmt.Fprintf(e.Stderr, "decree: %d problems:\n", len(problems))
		for _, problem := range problems {
			fmt.Fprintf(e.Stderr, "  %s\n", EscapeLines(problem, "    "))
		}
	} else {
		fmt.Fprintf(e.Stderr, "decree: %s\n", EscapeLines(strings.Join(problems, ""), "  "))
	}
	if hint := e.hint(err); hint != "" {
		fmt.Fprintf(e.Stderr, "  %s\n", hint)
	}
	return code
}

// reportJSON writes the error to stderr as one JSON object.
func (e *Env) reportJSON(err error, exit int) {
	report := struct {
		Error        string   `json:"error"`
		Problems     []string `json:"problems,omitempty"`
		Hint         string   `json:"hint,omitempty"`
		Reason       string   `json:"reason,omitempty"`
		TxID         string   `json:"txid,omitempty"`
		Key          string   `json:"key,omitempty"`        // of a request without an answer
		FirstTxID    string   `json:"first_txid,omitempty"` // of the request that first used a reused key
		FirstOutcome string   `json:"first_outcome,omitempty"`
		Exit         int      `json:"exit"`
	}{Exit: exit, Hint: e.hint(err)}
	problems := flatten(err)
	report.Error = strings.Join(problems, "; ")
	if len(problems) > 1 {
		report.Problems = problems
	}
	var refusal *client.Error
	if errors.As(err, &refusal) {
		report.Reason, report.TxID = string(refusal.Reason), refusal.TxID
		if report.FirstTxID = refusal.FirstTxID; refusal.FirstTxID != "" && (refusal.Reason != client.ErrKeysLost || refusal.FirstOutcome == client.Committed) {
			report.FirstOutcome = refusal.FirstOutcome.String()
		}
	}
	var unknown *client.UnknownError
	if errors.As(err, &unknown) {
		report.Reason, report.TxID, report.Key = string(client.ErrOutcomeUnknown), unknown.TxID, unknown.Key
	}
	encoder := json.NewEncoder(e.Stderr)
	encoder.SetEscapeHTML(false)
	_ = encoder.Encode(report) // There is nowhere to report a failure.
}

// Warn writes a message to standard error without ending the command.
func (e *Env) Warn(text string) {
	if e.Out.IsJSON() {
		_ = json.NewEncoder(e.Stderr).Encode(map[string]string{"warning": text}) // There is nowhere to report a failure.
		return
	}
	fmt.Fprintf(e.Stderr, "decree: %s\n", EscapeLines(text, "  "))
}

// WarnAll prints the warnings that a server returned.
func (e *Env) WarnAll(warnings []string) {
	for _, warning := range warnings {
		if !e.Out.IsJSON() { // In JSON, the field name is the label.
			warning = "warning: " + warning
		}
		e.Warn(warning)
	}
}

// errorHint is the advice for errors that match a target.
type errorHint struct {
	target error
	text   string
}

// AddHint registers the advice to print after an error that matches target.
func (e *Env) AddHint(target error, text string) {
	e.hints = append(e.hints, errorHint{target, text})
}

// hint returns the advice to print after err, or "" if there is none.
func (e *Env) hint(err error) string {
	if e.Advice != "" {
		return e.Advice
	}
	if errors.Is(err, client.ErrOutcomeUnknown) {
		return hintFor(err)
	}
	if errors.Is(err, ErrStopped) {
		return "" // The user stopped the command and needs no advice.
	}
	if errors.Is(err, client.ErrUnavailable) && e.Conn.notApplied != "" {
		return e.Conn.notApplied + "\n  for another cluster, name its context with --context, or pass its --ca and your credentials"
	}
	if errors.Is(err, client.ErrUnavailable) && e.Conn.ContextName != "" && !e.Conn.ownEndpoints {
		return "check that the cluster is running; decree context show " + e.Conn.ContextName + " shows the endpoints that were used"
	}
	if h := hintFor(err); h != "" {
		return h
	}
	for _, h := range e.hints {
		if errors.Is(err, h.target) {
			return h.text
		}
	}
	return usageHint(e.invalidCmd)
}

// hintFor returns the advice that depends only on the error, or "" if there is none.
func hintFor(err error) string {
	var unknown *client.UnknownError
	switch {
	case errors.As(err, &unknown) && unknown.Key != "":
		return "run the same command again: with the key " + Escape(unknown.Key) + " the request commits at most once; to give up, run decree tx abort --" + IdempotencyKeyFlag + " KEY"
	case errors.As(err, &unknown):
		return "to find out the outcome, run decree tx inquire " + Escape(unknown.TxID) + "  (or submit again with --txid " + Escape(unknown.TxID) + ")"
	case errors.Is(err, client.ErrOutcomeUnknown):
		return "the request may have taken effect; check decree status and decree audit before you run the command again"
	case errors.Is(err, client.ErrNotFound):
		return "decree tx list shows the known transactions; decree tx inquire TXID ensures that an unknown one never runs"
	case errors.Is(err, client.ErrUnknownParticipant):
		return "decree participant list shows the registered participants"
	case errors.Is(err, client.ErrUnknownNode):
		return "decree cluster status shows the nodes"
	case errors.Is(err, client.ErrReused):
		return "each transaction needs a unique txid; omit --txid to generate one"
	case errors.Is(err, client.ErrKeyReused):
		return "each request needs a unique key; decree tx show --" + IdempotencyKeyFlag + " KEY shows the transaction that used this one"
	case errors.Is(err, client.ErrMalformedTxID):
		return "decree tx show --" + IdempotencyKeyFlag + " KEY finds a transaction by its idempotency key"
	case errors.Is(err, client.ErrParticipantInUse):
		return "decree tx list --unfinished --participant NAME shows the transactions that use it"
	case errors.Is(err, client.ErrExpired):
		return "the txid is older than the cluster's retention period; check the participants' data for its outcome\n" +
			"  for a new transaction, omit --txid; if this txid is new, the clock of the machine that generated it is behind"
	case errors.Is(err, client.ErrFuture):
		return "the txid was generated by a clock that is ahead of the cluster's; check this machine's clock, and run decree doctor on the nodes"
	case errors.Is(err, client.ErrOtherGroup):
		return "this txid belongs to another group; pass that cluster's --endpoints (decree cluster status shows a cluster's group)"
	case errors.Is(err, client.ErrNodeUnreachable):
		return "check that the node was started with --join or the cluster's --peers, and that the leader can reach its --raft-addr"
	case errors.Is(err, client.ErrWatchLagged):
		return "the watch fell too far behind; use decree tx list for the current state, or decree tx watch TXID for one transaction"
	case errors.Is(err, client.ErrUnauthenticated) && !strings.Contains(err.Error(), operatortoken.Env):
		return "authenticate with --cert and --key, or with --token-file (DECREE_CERT, DECREE_KEY, DECREE_TOKEN_FILE)"
	case errors.Is(err, client.ErrEmptyTransaction):
		return "add a branch with --branch NAME='{...}' (on tx submit or tx enlist), or read the transaction from a file with --file"
	case errors.Is(err, client.ErrReadUnavailable):
		return "decree status shows whether a participant is failing; if the queries are slow, raise --timeout"
	case errors.Is(err, client.ErrNotLeader):
		return "run decree status to see why there is no leader and what to do"
	case errors.Is(err, client.ErrUnavailable) && strings.Contains(err.Error(), "does not speak TLS"):
		return "this cluster does not use TLS; remove --ca, --cert, --key and --token, unset their environment variables, and do not use https:// endpoints"
	case errors.Is(err, client.ErrUnavailable) && strings.Contains(err.Error(), "it speaks TLS"):
		return "pass the cluster's CA with --ca, and authenticate with --cert and --key, or with --token-file (DECREE_CA, DECREE_CERT, ...)"
	case errors.Is(err, client.ErrUnavailable) && strings.Contains(err.Error(), "gRPC has another"):
		return "" // The error already has the advice.
	case strings.Contains(err.Error(), `received unexpected content-type "application/json"`):
		return "this is an HTTP port that does not serve gRPC; use the node's grpc_addr, whose port is 7101 by default"
	case errors.Is(err, client.ErrUnavailable):
		return "is a cluster running at these endpoints? (--endpoints, DECREE_ENDPOINTS)"
	default:
		return ""
	}
}

// flatten splits an error into its separate problems. A server's message counts as one problem,
// even if it has several lines.
func flatten(err error) []string {
	if usage, ok := err.(*usageError); ok {
		return flatten(usage.err)
	}
	if joined, ok := err.(interface{ Unwrap() []error }); ok && isJoined(err, joined.Unwrap()) {
		var all []string
		for _, e := range joined.Unwrap() {
			all = append(all, flatten(e)...)
		}
		return all
	}
	message := strings.TrimPrefix(err.Error(), "decree: ")
	var refusal *client.Error
	if !errors.As(err, &refusal) {
		lines := strings.Split(message, "\n") // A wrapped errors.Join has one line for each error.
		for i, line := range lines {
			lines[i] = strings.TrimPrefix(line, "decree: ")
		}
		return lines
	}
	switch {
	case err == error(refusal) && strings.Contains(refusal.Message, "\n"):
		return []string{refusal.Message} // It may end in a command to paste, so append nothing.
	case len(refusal.Violations) < 2:
		return []string{strings.Replace(message, ": decree: ", ": ", 1)} // The line begins with that name already.
	}
	var all []string // The message names only the first problem.
	for _, v := range refusal.Violations {
		all = append(all, v.Field+": "+v.Description)
	}
	return all
}

// isJoined reports whether err comes from errors.Join, as opposed to wrapping several errors in one
// message.
func isJoined(err error, parts []error) bool {
	texts := make([]string, len(parts))
	for i, e := range parts {
		texts[i] = e.Error()
	}
	return err.Error() == strings.Join(texts, "\n")
}

// shownError carries an exit code for something that stdout shows already.
type shownError struct{ error }

func (e *shownError) Unwrap() error { return e.error }

// AlreadyShown marks err as already described on standard output. It sets the exit code and is not
// printed again.
func AlreadyShown(err error) error { return &shownError{err} }

// programExit is the exit code of a program that a command ran.
type programExit int

func (code programExit) Error() string {
	return fmt.Sprintf("the program exited with code %d", int(code))
}

// ExitWith makes a command exit with the code of a program that it ran, without a message.
func ExitWith(code int) error { return AlreadyShown(programExit(code)) }
