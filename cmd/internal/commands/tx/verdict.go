package tx

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/decree-tx/decree/cmd/internal/cli"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
	"github.com/decree-tx/decree/transport/troubles"
)

// verdictOf returns the node's verdict. If the node has sent none, it derives one from the timeline.
func verdictOf(response *decreev1.GetTimelineResponse) troubles.Trouble {
	v := response.GetVerdict()
	if v == nil {
		return troubles.Verdict(response, troubles.Circumstances{At: time.Now()})
	}
	return troubles.Trouble{Problem: v.GetProblem(), Lost: v.GetLost(), Remedy: v.GetRemedy()}
}

// addFailures annotates the unacknowledged branches of failing participants with information from
// the leader, because the list may have come from a follower. It does nothing if the caller lacks
// permission.
func addFailures(ctx context.Context, c *client.Client, listed []*decreev1.Transaction) {
	late := func(t *decreev1.Transaction) bool {
		return slices.Contains(cli.DeliveringStates, t.GetState()) && time.Since(cli.AsTime(t.GetDecided().GetTime())) > time.Second
	}
	if !slices.ContainsFunc(listed, late) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, cli.NodeTimeout)
	defer cancel()
	views, err := c.Views(ctx)
	if err != nil {
		return
	}
	failing := map[string]string{}
	for _, v := range views {
		for _, l := range v.GetLoads() {
			if l.GetFailures() > 0 {
				failing[l.GetParticipant()] = cmp.Or(l.GetLastError(), "no answer")
			}
		}
	}
	for _, t := range listed {
		for _, b := range t.GetBranches() {
			if late(t) && b.GetReceipt() == decreev1.Receipt_RECEIPT_UNSPECIFIED && b.GetVote() != decreev1.Vote_VOTE_READ_ONLY && b.GetLastError() == "" {
				b.LastError = failing[b.GetParticipant()]
			}
		}
	}
}

// listedVerdict returns a short diagnosis for a list row, or "" if the transaction is neither waiting
// for a participant nor unconfirmed.
func listedVerdict(t *decreev1.Transaction, now time.Time) string {
	if gone := troubles.NamesOf(t, (*decreev1.Branch).GetUnconfirmed); len(gone) > 0 && t.GetFinished() != nil {
		return "unconfirmed at " + troubles.And(gone)
	}
	if t.GetDecided() == nil || t.GetFinished() != nil {
		return ""
	}
	v := troubles.Verdict(&decreev1.GetTimelineResponse{Transaction: t}, troubles.Circumstances{At: now})
	if v.Kind == "aborted" { // The list has a shorter form of the reason.
		return ""
	}
	return strings.TrimSuffix(v.Problem, ".")
}
