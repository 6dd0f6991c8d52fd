package manual

import (
	"go/ast"
	"go/constant"
	"go/parser"
	"go/token"
	"go/types"
	"maps"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/cmd/internal/config"
	"github.com/decree-tx/decree/coordinator/node"
	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/fsm/group"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/input"
	"github.com/decree-tx/decree/participants/kv"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/participants/remote"
	"github.com/decree-tx/decree/participants/statements"
)

const limitsPage = "docs/reference/limits.md"

// actualLimits returns the value in the source for every row of limits.md. Sizes are in bytes and
// durations in nanoseconds.
func actualLimits(t *testing.T) map[string]int64 {
	defaults := config.Default()
	in := func(dir, name string) int64 { return unexportedValue(t, dir, name) }
	return map[string]int64{
		"Branches in a transaction":     txn.MaxBranches,
		"Payload of a branch":           int64(defaults.MaxPayload),
		"Highest `max_payload`":         fsm.MaxTransactionBytes,
		"All payloads of a transaction": max(int64(defaults.MaxPayload), in("cmd/internal/daemon", "minTransactionLimit")),
		"Result of a branch":            txn.MaxResult,
		"All results of a transaction":  txn.MaxResults,
		"Value stored with a commit":    txn.MaxValue,
		"Idempotency key":               txn.MaxKey,
		"Labels of a transaction":       txn.MaxLabels,
		"Name of a label":               txn.MaxLabelName,
		"Value of a label":              txn.MaxLabelValue,
		"Detail of an abort reason":     txn.MaxReasonDetail,
		"Headers of an HTTP request":    in("transport/internal/httpapi", "MaxHeaderBytes"),
		"Metadata of a gRPC call":       in("transport", "maxHeaderBytes"),
		"Nesting depth of JSON":         input.MaxDepth,
		"JSON file on the command line": in("cmd/internal/cli", "maxInput"),

		"Default transaction timeout":                   int64(defaults.DefaultTimeout),
		"Longest transaction timeout":                   int64(defaults.MaxTimeout),
		"Default timeout of an interactive transaction": in("transport", "defaultInteractiveTimeout"),
		"Longest timeout of an interactive transaction": in("transport", "c.MaxInteractiveTimeout"),
		"Longest pause between delivery attempts":       in("coordinator", "&c.BackoffCap"),
		"Lowest `retention`":                            int64(node.MinRetention),
		"Client clock ahead of the cluster":             int64(txn.MaxSkew),

		"Unfinished transactions":                              int64(defaults.MaxUnfinished),
		"Unfinished transactions at one participant":           int64(defaults.MaxUnfinishedPerParticipant),
		"Payloads of undecided transactions":                   in("coordinator", "&c.MaxUndecidedBytes"),
		"Payloads waiting for delivery to one participant":     in("coordinator", "maxOwedBytes"),
		"Payloads kept for one participant's damaged branches": in("coordinator", "maxOwedBytes"),
		"Concurrent prepare calls to one participant":          in("coordinator", "&c.PreparesInFlight"),
		"Concurrent commit and abort calls to one participant": in("coordinator", "&c.DeliveriesInFlight"),
		"Connections to each API port of a node":               in("transport", "c.MaxConnections"),
		"Concurrent calls on one gRPC or HTTP/2 connection":    in("transport", "c.MaxStreams"),
		"Concurrent calls at a node":                           in("transport", "c.MaxCalls"),
		"Values in a request":                                  in("transport/internal/limits", "maxValues"),
		"Size of a request that never waits for memory":        in("transport/internal/limits", "SmallRequest"),
		"Larger requests in progress":                          in("transport/internal/limits", "requestMemory"),
		"Buffers of the requests that wait for memory":         in("transport/internal/limits", "WaitingMemory"),
		"Wait for memory":                                      in("transport/internal/limits", "memoryWait"),
		"Watch streams at a node":                              in("transport", "c.MaxWatches"),

		"Registered participants":                       fsm.MaxParticipants,
		"Configuration of a participant":                fsm.MaxConfigBytes,
		"Groups":                                        group.Slots,
		"Transactions in one page of a list":            in("transport", "maxPage"),
		"Changes that a watch can fall behind":          in("fsm", "maxBacklog"),
		"Audit records":                                 fsm.MaxAudits,
		"Age of an audit record":                        int64(fsm.AuditAge),
		"Transactions listed by `decree tx unresolved`": in("coordinator/internal/reconcile", "MaxUnresolved"),

		"Statements in a branch":   statements.MaxStatements,
		"Text of a statement":      statements.MaxSQL,
		"Arguments of a statement": statements.MaxArgs,

		"All results of a read":                              participants.MaxReadResult,
		"Reads and exports in progress":                      in("coordinator/internal/reads", "maxReads"),
		"Wait for commits that were decided before the read": in("coordinator/internal/readhold", "MaxBacklogWait"),
		"Hold on new commits while snapshots are opened":     in("coordinator/internal/readhold", "MaxHold"),
		"Pause of writers for a dump of MySQL or MariaDB":    in("transport/client", "DefaultMaxPause"),
		"Default timeout of an export":                       in("coordinator/internal/reads", "DefaultExportTimeout"),
		"Longest timeout of an export":                       in("transport", "c.MaxInteractiveTimeout"),

		"Response of an HTTP service":                          in("participants/service", "maxAnswer"),
		"Placeholder value in a path or header":                in("participants/service", "maxText"),
		"Response of a participant over HTTP":                  in("participants/http", "maxAnswer"),
		"gRPC message to or from a participant":                in("participants/grpc", "maxMessage"),
		"Prepared branches that a participant can list":        remote.MaxRecovered,
		"Clusters that use one `transport/branch` participant": in("transport/branch", "maxClusters"),

		"Default size limit of a message":          in("participants/message", "defaultMaxMessage"),
		"Subject, topic or routing key":            in("participants/message", "maxDestination"),
		"Message key":                              in("participants/message", "maxKey"),
		"Messages for one broker in a transaction": in("participants/message", "maxMessages"),
		"Headers of a message":                     in("participants/message", "maxHeaders"),
		"Name of a header":                         in("participants/message", "maxHeaderName"),
		"All headers of a message":                 in("participants/message", "maxHeaderBytes"),

		"Operations in a branch": kv.MaxOps,
		"Key in the store":       kv.MaxKey,
		"Value in the store":     kv.MaxValue,
	}
}

var limitUnits = map[string]int64{
	"": 1, "byte": 1, "KiB": 1 << 10, "MiB": 1 << 20,
	"millisecond": int64(time.Millisecond),
	"second":      int64(time.Second), "minute": int64(time.Minute), "hour": int64(time.Hour), "day": int64(24 * time.Hour),
}

func TestLimitsPageMatchesTheSource(t *testing.T) {
	tier.From(t, tier.CI)
	actual := actualLimits(t)
	rows := map[string][]string{}
	for _, row := range tableRows(readRepositoryFile(t, limitsPage)) {
		rows[row[0]] = row
		number, unit, _ := strings.Cut(strings.ReplaceAll(row[1], ",", ""), " ")
		n, err := strconv.ParseInt(number, 10, 64)
		if err != nil {
			t.Errorf("%s: %s: %v", limitsPage, row[0], err)
		}
		if want, known := actual[row[0]]; known && n*limitUnits[strings.TrimSuffix(unit, "s")] != want {
			t.Errorf("%s: %s is given as %s, but the source has %d", limitsPage, row[0], row[1], want)
		}
	}
	checkListed(t, limitsPage, rows, slices.Collect(maps.Keys(actual)))
}

func TestLimitsPageHasTheParticipantNamePattern(t *testing.T) {
	tier.From(t, tier.CI)
	pattern := regexp.MustCompile("ParticipantName += regexp.MustCompile\\((`.*`)\\)").FindStringSubmatch(sourceBelow(t, "transport"))
	if pattern == nil {
		t.Fatal("found no ParticipantName in transport")
	}
	if !strings.Contains(readRepositoryFile(t, limitsPage), pattern[1]) {
		t.Errorf("%s does not say that a participant's name must match %s", limitsPage, pattern[1])
	}
}

var timeUnits = strings.NewReplacer("time.Millisecond", "1e6", "time.Second", "1e9", "time.Minute", "60e9", "time.Hour", "3600e9")

// unexportedValue evaluates a limit that the package in dir does not export. name is either a
// constant, or the first argument of a call that sets a default, such as orInt(&c.Limit, 256).
func unexportedValue(t *testing.T, dir, name string) int64 {
	t.Helper()
	files, err := filepath.Glob(filepath.Join(repository, dir, "*.go"))
	if err != nil {
		t.Fatal(err)
	}
	var found []ast.Expr
	for _, path := range files {
		if strings.HasSuffix(path, "_test.go") {
			continue
		}
		file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		for n := range ast.Preorder(file) {
			switch n := n.(type) {
			case *ast.ValueSpec:
				if len(n.Values) == 1 && n.Names[0].Name == name {
					found = append(found, n.Values[0])
				}
			case *ast.CallExpr:
				if len(n.Args) == 2 && strings.HasPrefix(types.ExprString(n.Fun), "or") && types.ExprString(n.Args[0]) == name {
					found = append(found, n.Args[1])
				}
			}
		}
	}
	if len(found) != 1 {
		t.Fatalf("found %d values for %s in %s, want 1", len(found), name, dir)
	}
	result, err := types.Eval(token.NewFileSet(), nil, token.NoPos, timeUnits.Replace(types.ExprString(found[0])))
	if err != nil {
		t.Fatalf("evaluate %s in %s: %v", name, dir, err)
	}
	value, _ := constant.Int64Val(constant.ToInt(result.Value))
	return value
}
