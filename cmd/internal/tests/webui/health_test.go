package webui

import (
	"testing"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
)

func TestFailureTolerance(t *testing.T) {
	t.Parallel()
	x := startNodes(t, localcluster.Config{Nodes: 3})
	p := open(t, newBrowser(t), x.url(x.Nodes[0]), desk)
	p.reads(".tolerance", "1 more node can fail")

	x.decree("participant", "put", "dice", "--driver", "http", "--config", `{"url": "`+x.service.url+`/dice", "token": "env:DICE_TOKEN"}`)
	// Once the leader has tried the participant, the banner shows that failure first. The overview lists both.
	p.goTo("#/")
	p.reads("body", "could not work as the leader: participant dice")
	p.goTo("#/cluster")
	p.reads("#banner", "dice")
	p.reads(".tolerance", "no node to spare")
	p.wants("the reason on each node", `document.querySelectorAll(".node .told").length === 3`)
}
