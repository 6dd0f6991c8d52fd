package sqldriver

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/marker"
)

func postgresTemplates(t *testing.T) Templates {
	t.Helper()
	sql, err := marker.NewPostgres("")
	if err != nil {
		t.Fatal(err)
	}
	return Templates{Dialect: "postgres", Identity: "postgresql:1/shop", LockTimeout: time.Second, Build: sql.Template}
}

func TestFilledTemplateHasTheNameAndLockOfItsBranch(t *testing.T) {
	templates := postgresTemplates(t)
	name, err := marker.Named("c1", "01990a5d-ac96-774b-bcce-b302099a8058", 2)
	if err != nil {
		t.Fatal(err)
	}
	template, err := templates.For(name.Cluster, name.Number, participants.BranchOptions{})
	if err != nil {
		t.Fatal(err)
	}
	begin := strings.Join(template.Fill(name.TxID).Begin, "\n")
	for _, want := range []string{"'" + name.GID() + "'", fmt.Sprintf("(%d)", name.PostgresLock()), fmt.Sprintf("> %d ", name.TxID.Time())} {
		if !strings.Contains(begin, want) {
			t.Errorf("%s lacks %s", begin, want)
		}
	}
}

func TestTemplatesRejectInvalidInput(t *testing.T) {
	templates := postgresTemplates(t)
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
