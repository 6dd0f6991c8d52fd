package mysql

import (
	"fmt"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

func fitnessError(t *testing.T, p *participant) error {
	_, err := p.CheckFitness(callContext(t))
	return err
}

// findingsOf returns the names of the participant's findings, with a "!" after each that stops prepares.
func findingsOf(t *testing.T, p *participant) string {
	found, err := p.CheckFitness(callContext(t))
	if err != nil {
		return err.Error()
	}
	var names []string
	for _, f := range found {
		names = append(names, f.Name+map[bool]string{false: "!"}[f.Latent])
	}
	return strings.Join(names, " ")
}

func awaitFindings(t *testing.T, p *participant, want string) {
	t.Helper()
	poll.NoError(t, "the findings "+strconv.Quote(want), func() error {
		if got := findingsOf(t, p); got != want {
			return fmt.Errorf("got %q", got)
		}
		return nil
	})
}

// refusalOf returns why a registration is refused, or "".
func refusalOf(t *testing.T, r participants.Registration) string {
	if _, err := (Driver{}).Probe(callContext(t), r, hclog.NewNullLogger()); err != nil {
		return err.Error()
	}
	return ""
}

func TestBackupToolIsNotAReplica(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	primary := databases.PrimaryForTest(t, databases.MySQLOrMariaDB(), databases.Options{})
	b := newTestDatabase(t, primary)
	stop, err := primary.StreamLog(t.Context())
	must(t, err)
	defer stop()
	if got := refusalOf(t, b.registration(t, primary.DSN(b.database), "")); got != "" {
		t.Errorf("with the privilege to list replicas: %s", got)
	}
	mustBeUnfit(t, b.registration(t, b.login(t, "clerk")(primary), ""), "REPLICATION SLAVE", `"async-standby"`)
}

func TestServersThatReplicateFromEachOtherKeepWorking(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	primary := databases.PrimaryForTest(t, databases.MySQLOrMariaDB(), databases.Options{})
	b := newTestDatabase(t, primary)
	p := b.open(t, "")
	peer := databases.ReplicaForTest(t, primary, databases.Options{})
	if !b.isMySQL() {
		b.exec(t, "SET GLOBAL gtid_slave_pos = @@gtid_binlog_pos")
	}
	must(t, primary.Follow(t.Context(), peer))
	b.exec(t, "SET GLOBAL read_only = OFF")
	awaitFindings(t, p, "writable-replica async-standby")
}

func TestSnapshotAfterRegistrationHasNoPreparedBranch(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	server := databases.PrimaryForTest(t, databases.MySQLOrMariaDB(), databases.Options{})
	b := newTestDatabase(t, server)
	for range 2 {
		if got := refusalOf(t, b.registration(t, server.DSN(b.database), "")); got != "" {
			t.Fatal(got)
		}
	}
	snapshot, err := server.Snapshot(t.Context(), filepath.Join(t.TempDir(), "snapshot"))
	must(t, err)
	if got, err := snapshot.RestoreForTest(t, databases.Options{}).Query(t.Context(), "", "XA RECOVER"); err != nil || got != "" {
		t.Errorf("XA RECOVER returned %q, %v", got, err)
	}
}
