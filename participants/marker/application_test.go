package marker

import (
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
)

func TestApplicationSQLHasNoPlaceholders(t *testing.T) {
	id, err := txn.ParseTxID("01890a5d-ac96-774b-bcce-b302099a8057")
	if err != nil {
		t.Fatal(err)
	}
	a := Application{Branch: Branch{Cluster: "c1", TxID: id, Number: 2}, Identity: `server:1/it's 100% {odd}? :yes $1 \`, LockTimeout: 2 * time.Second}
	postgres, err := NewPostgres("Books")
	if err != nil {
		t.Fatal(err)
	}
	mysql, err := NewMySQL("my-books")
	if err != nil {
		t.Fatal(err)
	}
	pg, my := postgres.Template(a, ""), mysql.Template(a, "")
	filled := strings.NewReplacer("{txid}", "", "{millis}", "", "{lock}", "")
	placeholder := regexp.MustCompile(`[%?$:{}\\]`)
	for _, statement := range slices.Concat(pg.Begin, pg.Prepare, my.Begin, my.Prepare, my.Rollback) {
		if found := placeholder.FindString(filled.Replace(statement)); found != "" {
			t.Errorf("%q in %s", found, statement)
		}
	}
}
