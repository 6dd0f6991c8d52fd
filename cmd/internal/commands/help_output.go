package commands

import "github.com/spf13/cobra"

const outputHelp = `Results go to stdout, and everything else goes to stderr. The output of -o json is a stable
interface: new fields may be added, but existing fields keep their meaning. A field whose
value is unknown may be omitted. As in protobuf's JSON mapping, 64-bit integers are strings,
times are RFC 3339 in UTC, and durations are seconds followed by "s".

Each command prints one object on one line, unless noted otherwise:

  tx submit, commit,     {txid, outcome, delivered, owed?, reason?, damage}, a Result
  abort, inquire         of the API (transactions.proto)
  tx begin               {txid, deadline, join?, branches?}, or {txid, outcome, value?,
                         result} if the idempotency key has already committed
  tx enlist              {branch, cluster, epoch, participant, sql?, result?} for each
                         branch, one per line
  tx read                {position, results, damaged?} as in POST /v1/reads, with
                         position as a number
  tx export-snapshots    nothing of its own; stdout belongs to the program
  tx show                a Transaction with recordings: [Recording] (timeline.proto)
  tx list                {transactions: [Transaction]}
  tx watch               a Transaction for each change, one per line
  participant put, show  a Participant (participants.proto)
  participant list       {participants: [Participant]}
  participant check      {reachable, error, recovers, prepared, promise, findings?, warnings?}
  participant test       {kept, kept_in_part, not_tested, broken, promises: [{promise,
                         state, missing?, reason?, problems?, cost?, last?}]}
  status                 {ok, cluster, leader, problems: [{kind, subject?, problem, lost,
                         remedy}]}, most serious first
  context show           {name, default, file, endpoints, ca?, cert?, key?, token_file?}
  context list           {contexts: [as in context show, or name, file and error]}
  cluster status         {cluster, leader, epoch, nodes: [{endpoint, error? or status}]};
                         with --watch one object per line, and each node has live, a
                         View (live.proto)
  version                {version, revision?, time?, modified?, go, platform, nodes?, mixed?}
  config print           {settings: [{name, value, source, place?}]}
  config check           {ok, problems: [{setting?, place?, problem}]}
  doctor                 {ok, checks: [{check, subject?, result, measured, remedy?}]}
  dev                    {nodes: [{id, grpc, http}], participants: [name], data}, printed
                         when ready; with --tls also ca, certificate, key, and a token
  audit                  AuditRecords, one per line
  health                 {endpoint, serving, error?} for each endpoint, one per line
  log-level              the loggers and their levels
  cert ca, cert issue    {certificate, key, hosts?} for each pair, one per line
  token create           {token, line}
  bench                  a report, described by its help
  commands without a     {}
  result

An error is one object on stderr: {error, problems?, hint?, reason?, txid?, exit}. reason is
the API's reason code (see docs/reference/errors.md), and exit is the exit code. A warning is
printed on stderr as {warning}.`

// outputTopic returns the help topic about JSON output.
func outputTopic() *cobra.Command {
	return &cobra.Command{Use: "output", Short: "the JSON that each command prints with -o json", Long: outputHelp}
}
