package postgres

// These tests imitate the restrictions of managed services on real servers.

import (
	"errors"
	"fmt"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/loopback/ports"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/participants/sqldriver"
	"github.com/decree-tx/decree/transport/certs"
)

func onFreePort(t *testing.T) databases.Options {
	return databases.Options{Port: int(netip.MustParseAddrPort(ports.ForTest(t)).Port())}
}

// restrictLikeAurora withholds the WAL functions, and creates the login app with only the documented privileges.
func (b *testDatabase) restrictLikeAurora() {
	b.registered(nil)
	b.exec(`REVOKE EXECUTE ON FUNCTION pg_current_wal_lsn, pg_walfile_name, pg_control_checkpoint FROM PUBLIC;
		CREATE ROLE app LOGIN;
		GRANT SELECT, INSERT, UPDATE ON counter, decree_fence TO app;
		GRANT SELECT, INSERT, DELETE ON decree_branch TO app;
		GRANT SELECT ON decree_schema TO app`)
}

func TestFailoverIsDetectedWithoutTheWALFunctions(t *testing.T) {
	t.Parallel()
	tier.From(t, tier.CI)
	old := newTestDatabase(t, databases.PrimaryForTest(t, databases.Postgres, onFreePort(t)))
	old.restrictLikeAurora()
	next := databases.ReplicaForTest(t, old.server, onFreePort(t))
	lineage := new(sharedLineage)
	at := func(servers ...*databases.Server) participants.Registration {
		r := registrationOf(t, asLogin(databases.MultiHostDSN(old.database, servers...), "app"), nil)
		r.Lineage = lineage
		return r
	}
	if got := refusalOf(t, at(old.server)); strings.Contains(got, "cannot detect a failover") {
		t.Errorf("the refusal is %q", got)
	}
	p := mustOpen(t, at(old.server, next))
	kept, prepared := commitOne(t, p), branchOf(named("add", "prepared"))
	mustPrepare(t, p, prepared)
	must(t, next.CatchUp(t.Context(), old.server))
	must(t, next.StopReceiving(t.Context()))
	lost := commitOne(t, p)

	must(t, old.server.Kill())
	must(t, next.Promote(t.Context()))
	poll.Until(t, "the failover", func() bool { return fitnessError(t, p) == nil && lineage.count() == 1 })
	mustCommit(t, p, prepared)
	wantCommits(t, p, []participants.Branch{kept, prepared, lost}, participants.StatusCommitted, participants.StatusCommitted, participants.StatusAborted)

	must(t, old.server.Restart(t.Context()))
	if err := fitnessError(t, mustOpen(t, at(old.server))); !errors.Is(err, sqldriver.ErrFormerPrimary) {
		t.Errorf("check of the former primary: %v", err)
	}

	must(t, next.Exec(t.Context(), old.database, "REVOKE EXECUTE ON FUNCTION pg_postmaster_start_time FROM PUBLIC"))
	if got := refusalOf(t, at(next)); !strings.Contains(got, "cannot detect a failover") {
		t.Errorf("without the start time, the refusal is %q", got)
	}
}

func TestRotatingTokenIsSentAsACleartextPasswordOverTLS(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	options := onFreePort(t)
	db := newTestDatabase(t, databases.ForTest(t, databases.Postgres, options))
	db.restrictLikeAurora()
	authority, err := certs.NewAuthority("provider", 2*time.Hour)
	must(t, err)
	pair, err := certs.Issue(authority, certs.Request{Identity: certs.Identity{Role: certs.Participant, Name: "db"}, Hosts: []string{"127.0.0.1"}, Lifetime: time.Hour})
	must(t, err)
	// The server accepts a key only if its own account owns the file.
	data := filepath.Join(db.server.Dir(), "data")
	db.exec("COPY (SELECT) TO '" + data + "/server.key'")
	must(t, os.Chmod(data+"/server.key", 0o600))
	for name, text := range map[string][]byte{
		"server.key": pair.Key, "server.crt": pair.Certificate, "ca.crt": authority.Certificate,
		"pg_hba.conf": []byte("local all all trust\nhostssl all app 127.0.0.1/32 password\n"),
	} {
		must(t, os.WriteFile(filepath.Join(data, name), text, 0o644))
	}
	db.exec("ALTER SYSTEM SET ssl = on; SELECT pg_reload_conf()")
	poll.Until(t, "TLS", func() bool { return db.query("SHOW ssl") == "on" })

	file := filepath.Join(t.TempDir(), "dsn")
	r := registrationOf(t, "", map[string]any{"dsn": "file:" + file})
	var p *participant
	for n, dsn := range []func(token string) string{
		func(token string) string {
			return fmt.Sprintf("host=127.0.0.1 port=%d dbname=%s user=app sslmode=verify-full sslrootcert=%s/ca.crt password='%s'", options.Port, db.database, data, token)
		},
		func(token string) string {
			return fmt.Sprintf("postgres://app:%s@127.0.0.1:%d/%s?sslmode=verify-full&sslrootcert=%s/ca.crt", url.QueryEscape(token), options.Port, db.database, data)
		},
	} {
		token := fmt.Sprint("db.example:5432/?Action=connect&DBUser=app&X-Amz-Security-Token=", strings.Repeat("s3cret%2F+/=", 200), n)
		db.exec("ALTER ROLE app PASSWORD '" + token + "'; SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'app'")
		if p != nil {
			if message := mustBeUnfit(t, r, "password"); strings.Contains(message, "s3cret") {
				t.Errorf("the error quotes the expired token: %s", message)
			}
		}
		must(t, os.WriteFile(file, []byte(dsn(token)+"\n"), 0o600))
		if got := refusalOf(t, r); got != "" {
			t.Errorf("the refusal is %q", got)
		}
		if p == nil {
			p = mustOpen(t, r)
		}
		poll.Until(t, "a connection with the token", func() bool { return fitnessError(t, p) == nil })
		commitOne(t, p)
	}
}
