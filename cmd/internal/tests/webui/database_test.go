package webui

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/participanttest/databases"
)

// No transaction runs, so only the leader's check for lost commits notices the outage.
func TestBannerAndStatusAgreeAboutAStoppedDatabase(t *testing.T) {
	t.Parallel()
	x := startNodes(t, localcluster.Config{Nodes: 1})
	server, dsn := databases.ForTest(t, databases.Postgres, databases.Options{}), filepath.Join(t.TempDir(), "stock.dsn")
	must(t, server.Create(t.Context(), "stock"))
	must(t, os.WriteFile(dsn, []byte(server.DSN("stock")), 0o600))
	x.decree("participant", "put", "stock", "--driver", "postgres", "--dsn", "file:"+dsn, "--raw-sql")
	x.decree("tx", "submit", "--branch", `stock={"sql": "CREATE TABLE item (n int)"}`)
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
	g.reads("article .told", "Down: ")

	must(t, server.Restart(t.Context()))
	g.wants("the banner to clear", `document.querySelector("#banner").textContent === ""`)
}
