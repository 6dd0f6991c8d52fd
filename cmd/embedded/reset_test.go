package embedded_test

import (
	"fmt"
	"testing"

	"github.com/decree-tx/decree/cmd/embedded"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/transport/client"
)

func TestTemporaryClusterContinuesAfterASuiteResetsItsSchema(t *testing.T) {
	tier.From(t, tier.Verify)
	for driver, db := range map[string]struct {
		engine databases.Engine
		table  string
	}{"postgres": {databases.Postgres, "decree_schema"}, "mysql": {databases.MySQLOrMariaDB(), "decree_resource"}} {
		t.Run(driver, func(t *testing.T) {
			o := newOrders(t, db.engine, driver)
			c := start(t, embedded.Config{Temporary: true, Participants: o.registration("")})
			registered, err := c.Participant(t.Context(), "orders")
			check(t, err)
			pay := func(key string) {
				r, err := c.Submit(t.Context(), client.Transaction{Key: key, Branches: []client.Branch{payment}})
				check(t, err)
				check(t, r.Err())
				o.wantPayments(t, 1)
			}
			pay("first")
			for n, reset := range []string{
				"DROP TABLE paid, decree_branch, decree_fence, " + db.table + "; CREATE TABLE paid (cents int)",
				"TRUNCATE paid; TRUNCATE decree_branch; TRUNCATE decree_fence; TRUNCATE " + db.table,
			} {
				check(t, o.server.Exec(t.Context(), o.database, reset))
				// decree participant apply repeats only a registration whose check fails. PostgreSQL's tables work when they are empty.
				checked, err := c.CheckParticipant(t.Context(), "orders")
				if check(t, err); checked.GetReachable() && driver == "mysql" {
					t.Errorf("the check passes after %s", reset)
				}
				_, err = c.PutParticipant(t.Context(), registered)
				check(t, err)
				_, err = c.VerifyParticipant(t.Context(), "orders") // This would pause another cluster.
				check(t, err)
				pay(fmt.Sprint("after-reset-", n))
			}
		})
	}
}
