package webui

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// An idle database stops, then loses a commit, and then has commits that the cluster has lost.
func TestWebUIAndCommandsAgreeAboutADatabase(t *testing.T) {
	tier.From(t, tier.Verify)
	t.Parallel()
	x := startNodes(t, localcluster.Config{Nodes: 1})
	server, dsn := databases.ForTest(t, databases.Postgres, databases.Options{}), filepath.Join(t.TempDir(), "stock.dsn")
	must(t, server.Create(t.Context(), "stock"))
	must(t, os.WriteFile(dsn, []byte(server.DSN("stock")), 0o600))
	x.decree("participant", "put", "stock", "--driver", "postgres", "--dsn", "file:"+dsn, "--raw-sql")
	id := x.submit("delivery", `stock={"sql": "CREATE TABLE item (n int)"}`)
	g := newGallery(t, newBrowser(t), x.url(x.Nodes[0])+"/")

	must(t, server.Stop(t.Context()))
	g.reads("#banner", "stock is unreachable: ")
	status, _ := x.try("status")
	first, _, _ := strings.Cut(status, "\n")
	if !strings.HasPrefix(first, "stock is unreachable: ") || strings.Contains(status, "Other problems") {
		t.Errorf("decree status printed:\n%s", status)
	}
	_, advice, _ := strings.Cut(first, ". ") // The banner abridges a long cause.
	g.reads("#banner", advice)
	g.wants("no other problems", `!document.querySelector(".concerns")`)
	g.at("database-down", "#/participants")
	g.reads("article .told", "Unreachable stock is unreachable")

	must(t, server.Restart(t.Context()))
	g.wants("the banner to clear", `document.querySelector("#banner").textContent === ""`)

	g.goTo("#/tx/" + id)
	g.wants("a finished commit", `document.querySelector("h1")?.textContent === "Committed" && document.querySelector(".timeline .finished")`)
	must(t, server.Exec(t.Context(), "stock", "DELETE FROM decree_branch"))
	x.try("participant", "verify", "stock") // It exits with the code for damage.
	g.reads("h1", "Committed, damaged")
	wantIn(t, g.agrees(x, ".verdict.damage", "tx", "show", id), "Repair the participant's data")

	node, data := x.Nodes[0], x.Path(x.Nodes[0].Name())
	must(t, node.CopyPaused(data, data+".old"))
	x.submit("delivery", `stock={"sql": "INSERT INTO item VALUES (1)"}`)
	g.mayLose(true)
	must(t, node.Kill())
	must(t, os.RemoveAll(data))
	must(t, os.Rename(data+".old", data))
	must(t, node.Start())
	g.goTo("#/")
	g.reads("#banner .damage", "HALTED The cluster has halted")
	g.agrees(x, "#banner", "status")
	g.reads(".led", "Halted")
	g.wants("no green sign", `!document.querySelector(".good, .well")`)
	g.see("halted")
	g.goTo("#/participants")
	g.reads("#participant-stock .health", "The cluster has halted")
}
