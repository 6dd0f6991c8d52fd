package webui

import (
	"fmt"
	"testing"

	"github.com/chromedp/chromedp"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

func TestUnacknowledgedXABranchIsShown(t *testing.T) {
	tier.From(t, tier.Verify)
	t.Parallel()
	x := startPlainNodes(t, localcluster.Config{Nodes: 1})
	x.decree("participant", "put", "broker", "--driver", "xa", "--config", `{"missing": "committed"}`)
	p, id := open(t, newBrowser(t), x.url(x.Nodes[0])+"/#/", desk), newTxID(t)
	for _, call := range [][2]string{
		{":begin", `{"txid": "` + id + `", "external": ["broker"]}`},
		{"/" + id + ":commit", `{"votes": [{"branch": 1, "vote": "commit"}]}`},
	} {
		p.run(chromedp.Evaluate[chromedp.Void](fmt.Sprintf(`fetch("/v1/transactions%s", {method: "POST", body: %q})`, call[0], call[1]), chromedp.EvalAwaitPromise))
	}
	p.reads("#banner, .concerns", "no instance of the application is reporting")
	p.goTo("#/tx/" + id)
	p.reads(".verdict", "Run an instance of the application")
	p.goTo("#/deliveries/broker")
	p.reads("main", "no instance of the application has acknowledged")

	cluster, err := x.ID(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	missing := `{"cluster": "` + cluster + `", "branches": [{"txid": "` + id + `", "ending": "missing"}]}`
	p.run(chromedp.Evaluate[chromedp.Void](fmt.Sprintf(`fetch("/v1/xa/broker:acknowledge", {method: "POST", body: %q})`, missing), chromedp.EvalAwaitPromise))
	p.goTo("#/tx/" + id)
	p.reads(".verdict", "The commit at broker is unconfirmed")
}
