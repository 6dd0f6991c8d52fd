package marker

import (
	"strings"
	"testing"

	"pgregory.net/rapid"
)

// These tests check the encoding of owners and the quoting of schema names. The driver's tests run
// the SQL on a server.

func TestMySQLOwnersRoundTrip(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		o := MySQLOwner{
			Connection: rapid.Uint64().Draw(t, "connection"),
			Started:    rapid.Int64().Draw(t, "started"),
			Lock:       MySQLLock("01890a5d-ac96-774b-bcce-b302099a8057"),
			Keeps:      rapid.Bool().Draw(t, "keeps"),
		}
		if got, ok := ParseMySQLOwner(o.String()); !ok || got != o {
			t.Fatalf("%q reads as %+v, %v", o, got, ok)
		}
		if len(o.String()) > 96 || len(o.Lock) > 64 {
			t.Fatalf("%q does not fit its column, or the lock its name", o)
		}
	})
	for _, s := range []string{"", "1", "1 2", "1 2 lock", "1 2 decree:x y", "-1 2 decree:x", "1 x decree:x", "1 2 decree:x keep", "1 2 decree:x keeps keeps", " 1 2 decree:x"} {
		if o, ok := ParseMySQLOwner(s); ok {
			t.Errorf("%q is taken for %+v", s, o)
		}
	}
}

func TestMySQLSchemas(t *testing.T) {
	own, err := NewMySQL("")
	if err != nil {
		t.Fatal(err)
	}
	apart, err := NewMySQL("audit-1")
	if err != nil {
		t.Fatal(err)
	}
	if strings.Contains(own.Script()+own.Insert, "`") || !strings.Contains(apart.Insert, " `audit-1`.decree_branch ") {
		t.Errorf("%q and %q", own.Insert, apart.Insert)
	}
	for _, all := range []string{own.Script(), apart.Script(), own.Insert, apart.Guard, own.Among(3), apart.Forgettable} {
		if strings.Contains(all, "@") {
			t.Errorf("a table without its place: %s", all)
		}
	}
	for _, bad := range []string{"a`b", "a;b", "a b", "a.b", strings.Repeat("a", 65), "é"} {
		if _, err := NewMySQL(bad); err == nil {
			t.Errorf("the schema %q passes", bad)
		}
	}
}
