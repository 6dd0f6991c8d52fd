package postgres

import (
	"strings"
	"testing"

	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

func TestRegistrationRefusesWritersThatAreNotSerializable(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db := newTestDatabase(t, databases.ForTest(t, databases.Postgres, databases.Options{}))
	db.registered(nil)
	db.exec("CREATE ROLE app LOGIN; CREATE ROLE batch LOGIN; GRANT ALL ON ALL TABLES IN SCHEMA public TO app")
	dsn := asLogin(db.server.DSN(db.database), "app")
	if got := refusalOf(t, registrationOf(t, dsn, nil)); got != "" {
		t.Errorf("without the setting, the refusal is %q", got)
	}
	check := func(sql, parameter, want string) {
		t.Helper()
		db.exec(sql)
		got := refusalOf(t, registrationOf(t, dsn+parameter, map[string]any{"serializable": true}))
		if !strings.Contains(got, want) || want == "" && got != "" {
			t.Errorf("after %q, the refusal is %q, want %q", sql+parameter, got, want)
		}
	}
	const strong, weak = " SET default_transaction_isolation = 'SERIALIZABLE'", " SET default_transaction_isolation = 'repeatable read'"
	check("", "", "default level is read committed")
	check("", " default_transaction_isolation=serializable", "no default level for other clients")
	check("ALTER ROLE app"+strong, "", "no default level for other clients")
	check("ALTER DATABASE "+db.database+strong, "", "")
	check("ALTER ROLE batch"+weak, "", "") // It can only read.
	check("GRANT UPDATE ON counter TO batch", "", `"weak-isolation:batch"`)
	check("ALTER ROLE batch IN DATABASE "+db.database+strong, "", "")

	db.exec("ALTER ROLE app RESET ALL; ALTER DATABASE " + db.database + " RESET ALL; ALTER SYSTEM" + strong + "; SELECT pg_reload_conf()")
	poll.Until(t, "the server's new default", func() bool { return db.query("SHOW default_transaction_isolation") == "serializable" })
	check("", "", "")
	check("ALTER DATABASE "+db.database+weak, "", "default level is repeatable read")
}
