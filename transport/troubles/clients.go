package troubles

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/internal/requeststats"
)

// maxExample keeps a quoted error from filling the banner.
const maxExample = 240

// Clients reports what clients experience: the requests that a restore blocks, and each kind of
// request that mostly fails. best is the leader's status, and all are those of every node that
// responded, in any order and possibly with repeats or nils. A kind is left out if another trouble
// explains its most common failure.
func Clients(best *decreev1.StatusResponse, all []*decreev1.StatusResponse, explained func(*decreev1.RequestFailure) bool) []Trouble {
	byNode := map[string]*decreev1.StatusResponse{}
	for _, s := range all {
		byNode[s.GetNode()] = s
	}
	kinds := map[string]*failingKind{}
	for _, node := range slices.Sorted(maps.Keys(byNode)) {
		for _, r := range byNode[node].GetFailingRequests() {
			if kinds[r.GetKind()] == nil {
				kinds[r.GetKind()] = &failingKind{}
			}
			kinds[r.GetKind()].add(node, r)
		}
	}
	found := restored(best.GetRestoration())
	for _, name := range slices.Sorted(maps.Keys(kinds)) {
		// The restoration reports KEYS_LOST, and stops as soon as an operator has accepted keys.
		if k := kinds[name]; k.failed >= requeststats.Enough && k.failures[0].GetReason() != "KEYS_LOST" && !explained(k.failures[0]) {
			found = append(found, k.trouble(name))
		}
	}
	return found
}

// failingKind adds up one kind of request over the nodes where it mostly fails.
type failingKind struct {
	nodes         []string
	failed, total uint64
	failures      []*decreev1.RequestFailure
}

func (k *failingKind) add(node string, r *decreev1.FailingRequests) {
	k.nodes, k.total = append(k.nodes, node), k.total+r.GetTotal()
	for _, f := range r.GetFailures() {
		k.failed, k.failures = k.failed+f.GetCount(), requeststats.Merge(k.failures, f)
	}
}

func (k *failingKind) trouble(name string) Trouble {
	reason, example := k.failures[0].GetReason(), strings.TrimRight(k.failures[0].GetMessage(), ". ")
	t := Trouble{
		Kind: "requests", Subject: name,
		Lost:   "Clients receive these errors.",
		Remedy: "Look up " + reason + " in the error reference of the manual.",
	}
	if code, aborted := strings.CutPrefix(reason, "ABORT_CODE_"); aborted {
		reason, example = "an abort ("+strings.ToLower(code)+")", Cause(example)
		t.Lost, t.Remedy = "Aborted transactions change nothing.", "To see each reason, run decree tx list --state aborted"
	}
	if len(example) > maxExample {
		example = strings.ToValidUTF8(example[:maxExample], "") + ".."
	}
	if example != "" {
		reason += ": " + example
	}
	t.Problem = fmt.Sprintf("Most %s requests to %s are failing (%d of the last %d). The most common reason is %s.",
		name, And(k.nodes), k.failed, k.total, reason)
	return t
}

// restored reports the effects of a restore, even if no client has run into them yet.
func restored(r *decreev1.Restoration) (found []Trouble) {
	if until := r.GetTxidsLostUntil(); until != nil {
		found = append(found, Trouble{
			Kind: "restore", Subject: "txids",
			Problem: "The cluster was restored, and rejects all new transactions with TXID_LOST until " + until.AsTime().Format(time.RFC3339) + ".",
			Lost:    "It cannot distinguish them from transactions whose decisions were lost.",
			Remedy:  "Wait until then, and meanwhile run decree tx unresolved",
		})
	}
	if r.GetKeysLost() && !r.GetScanComplete() {
		found = append(found, lostKeys(r))
	}
	if n := r.GetUndecided(); n > 0 {
		subject := fmt.Sprintf("%d transactions from before the restore are", n)
		if n == 1 {
			subject = "1 transaction from before the restore is"
		}
		found = append(found, Trouble{
			Kind: "restore", Subject: "undecided", Problem: subject + " waiting for an operator's decision.",
			Lost: "Prepared branches keep their locks until then.", Remedy: "To see the evidence, run decree tx unresolved",
		})
	}
	return found
}
