package webui

import (
	"fmt"
	"strings"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// A page that is opened after a failover shows what happened before it. This holds even on the
// old leader, which lost its own samples when it was killed.
func TestChartsShowWhatHappenedBeforeThePageLoaded(t *testing.T) {
	tier.From(t, tier.Verify)
	t.Parallel()
	x := newTestCluster(t)
	old, witness := x.leader(), x.follower()
	x.traffic("20")
	orders := 4700
	order := func(wait string, payment behaviour) string {
		orders++
		return x.submitWithKey(fmt.Sprint("order-", orders), wait,
			branch("orders", behaviour{Result: fmt.Appendf(nil, `{"order_id":%d}`, orders)}), branch("payments", payment))
	}
	declined := behaviour{Vote: "abort", Reason: "the card was declined"}
	// sampled waits until the witness has two samples from a leader, so that they form a line.
	sampled := func(leader *localcluster.Node) {
		poll.Until(t, "samples from "+leader.Name(), func() bool {
			order("delivery", declined)
			_, history, _ := strings.Cut(strings.ReplaceAll(x.body(x.url(witness)+"/v1/live?history=true"), " ", ""), `"history":`)
			return strings.Count(history, `"leader":"`+leader.Name()+`"`) >= 2
		})
	}
	sampled(old)
	must(t, old.Kill())
	next := x.leader()
	must(t, old.Start())
	stuck := order("decision", behaviour{FailCommits: -1, Error: "upstream connect error"})
	sampled(next)
	for range 3 {
		order("decision", behaviour{FailCommits: -1}) // payments now counts as down
	}

	g := newGallery(t, newBrowser(t), x.url(old)+"/")
	g.mayLose(true)
	g.reads(".failovers", old.Name()+" to "+next.Name())
	for _, chart := range []string{"throughput", "aborts", "backlog", "latency"} {
		g.wants("data in the "+chart+" chart", fmt.Sprintf(`/The peak was [0-9.]*[1-9]/.test(document.querySelector("#chart-%s .plot").ariaLabel)`, chart))
	}
	g.see("charts")
	if *pictures != "" {
		g.at("charts-list", "#/tx?at=orders")
		g.at("charts-stuck", "#/tx/"+stuck)
		g.at("charts-participants", "#/participants")
	}
}
