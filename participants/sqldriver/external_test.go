package sqldriver

import (
	"slices"
	"testing"
	"time"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/marker"
)

func postgresTemplates(t *testing.T) (marker.Postgres, Templates) {
	t.Helper()
	sql, err := marker.NewPostgres("")
	if err != nil {
		t.Fatal(err)
	}
	return sql, Templates{Dialect: "postgres", Identity: "postgresql:1/shop", LockTimeout: time.Second, Build: sql.Template}
}

func TestFilledTemplateEqualsApplicationSQL(t *testing.T) {
	sql, templates := postgresTemplates(t)
	name, err := marker.Named("c1", "01990a5d-ac96-774b-bcce-b302099a8058", 2)
	if err != nil {
		t.Fatal(err)
	}
	template, err := templates.For(name.Cluster, name.Number, participants.BranchOptions{OwnPrepare: true})
	if err != nil {
		t.Fatal(err)
	}
	begin, prepare := sql.ApplicationSQL(marker.Application{Branch: name, Identity: templates.Identity, LockTimeout: templates.LockTimeout})
	if got := template.Fill(name.TxID); !slices.Equal(got.Begin, begin) || !slices.Equal(got.Prepare, prepare) {
		t.Errorf("got %q and %q, want %q and %q", got.Begin, got.Prepare, begin, prepare)
	}
}

func TestTemplatesRejectInvalidInput(t *testing.T) {
	_, templates := postgresTemplates(t)
	for _, c := range []struct {
		cluster string
		number  int
		options participants.BranchOptions
	}{
		{"it's", 1, participants.BranchOptions{}},
		{"c1", 0, participants.BranchOptions{}},
		{"c1", 1, participants.BranchOptions{Isolation: "SNAPSHOT"}},
		{"c1", 1, participants.BranchOptions{LockTimeout: -1}},
	} {
		if _, err := templates.For(c.cluster, c.number, c.options); err == nil {
			t.Errorf("%+v was accepted", c)
		}
	}
}
