package postgres

import (
	"crypto/tls"
	"strings"
	"testing"

	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// These tests check that a connection string that psql accepts either works or is rejected with the parameter's
// name.

// libpq lists the parameters of PostgreSQL 18, each with a typical value and the expected error, if any.
var libpq = []struct{ name, value, refused string }{
	{"host", "", ""}, {"port", "5432", ""}, {"dbname", "", ""}, {"user", "postgres", ""}, {"password", "hunter2", ""},
	{"passfile", "/nowhere/hunter2", ""}, {"require_auth", "none", ""}, {"channel_binding", "prefer", ""},
	{"connect_timeout", "10", ""}, {"client_encoding", "auto", ""}, {"options", "-c geqo=off", ""},
	{"application_name", "psql", ""}, {"fallback_application_name", "psql", ""},
	{"keepalives", "1", ""}, {"keepalives_idle", "30", ""}, {"keepalives_interval", "10", ""}, {"keepalives_count", "3", ""},
	{"tcp_user_timeout", "30000", ""}, {"replication", "false", ""}, {"gssencmode", "disable", ""}, {"sslmode", "disable", ""},
	{"sslnegotiation", "postgres", ""}, {"sslcompression", "0", ""}, {"sslcert", "/nowhere/hunter2", ""}, {"sslkey", "/nowhere/hunter2", ""},
	{"sslpassword", "hunter2", ""}, {"sslcertmode", "allow", ""}, {"sslrootcert", "/nowhere/hunter2", ""}, {"sslsni", "1", ""},
	{"ssl_min_protocol_version", "TLSv1.2", ""}, {"ssl_max_protocol_version", "TLSv1.3", ""},
	{"min_protocol_version", "3.0", ""}, {"max_protocol_version", "3.0", ""}, {"krbsrvname", "postgres", ""}, {"gsslib", "gssapi", ""},
	{"gssdelegation", "0", ""}, {"target_session_attrs", "read-write", ""}, {"load_balance_hosts", "random", ""},

	{"hostaddr", "hunter2", "must "}, {"replication", "database", "ordinary connection"}, {"gssencmode", "require", "sslmode=require"},
	{"requiressl", "1", "sslmode=require"}, {"requirepeer", "hunter2", "not supported"}, {"sslcrl", "/hunter2", "not supported"},
	{"sslcrldir", "/hunter2", "not supported"}, {"sslkeylogfile", "/hunter2", "not supported"}, {"gssdelegation", "1", "remove the parameter"},
	{"scram_client_key", "hunter2", "not supported"}, {"scram_server_key", "hunter2", "not supported"},
	{"oauth_issuer", "hunter2", "not supported"}, {"oauth_client_id", "hunter2", "not supported"},
	{"oauth_client_secret", "hunter2", "not supported"}, {"oauth_scope", "hunter2", "not supported"},
	{"keepalives_idle", "hunter2", "an integer"}, {"tcp_user_timeout", "hunter2", "an integer"},
	{"target_session_attrs", "hunter2", "invalid"}, {"connect_timeout", "hunter2", "seconds"},
	{"service", "hunter2", "service file"}, {"port", "hunter2", "number"},
}

func TestLibpqParametersWorkOrAreRejectedByName(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	for _, p := range libpq {
		dsn := b.server.DSN(b.database)
		if p.value != "" {
			dsn += " " + p.name + "='" + p.value + "'"
		}
		r := registrationOf(t, dsn, nil)
		if p.refused == "" {
			if _, err := probeOf(t, r); err != nil {
				t.Errorf("%s=%s: %v", p.name, p.value, err)
			}
			continue
		}
		if message := mustBeUnfit(t, r, "parameter "+p.name, p.refused); strings.Contains(message, "hunter2") {
			t.Errorf("%s: the secret is in %q", p.name, message)
		}
	}
}

func TestNonLibpqConnectionStringsAreRejected(t *testing.T) {
	t.Parallel()
	b := sharedDatabase(t)
	for _, dsn := range []string{
		"jdbc:postgresql://db/orders?user=bob&password=hunter2", "postgresql+psycopg2://bob:hunter2@db/orders?sslmode=disable",
		"Host=db;Username=bob;Password=hunter2;Database=orders", "bob:hunter2@tcp(db:3306)/orders?parseTime=true", "mysql://bob:hunter2@db/orders",
	} {
		if message := mustBeUnfit(t, registrationOf(b, dsn, nil), "postgres://USER:PASSWORD@HOST"); strings.Contains(message, "hunter2") {
			t.Errorf("the secret is in %q", message)
		}
	}
	mustBeUnfit(t, registrationOf(b, b.server.DSN(b.database)+" keepalive_idle=3", nil), "neither libpq nor the server recognizes")
	pooled := b.server.DSN(b.database) + " pool_max_conns=7 search_path=public" // applications that use pgx often have these
	if _, err := probeOf(t, registrationOf(b, pooled, nil)); err != nil {
		t.Errorf("with a pgx parameter: %v", err)
	}
}

func TestDSNIsUsedOnlyInTheExpectedForms(t *testing.T) {
	for _, dsn := range []string{
		"r2dbc:postgresql://bob:hunter2@db/orders", "pgsql:host=db;dbname=orders;password=hunter2",
		"host=db;username=bob;password=hunter2", "user=bob;password=hunter2;host=db", "Server=db;Port=5432;User Id=bob;Password=hunter2",
		"Driver={PostgreSQL Unicode};Server=db;Uid=bob;Pwd=hunter2", "DATABASE_URL=postgres://bob:hunter2@db/orders",
		"# orders\nDATABASE_URL = 'postgres://bob:hunter2@db/orders'", `export dsn="host=db password=hunter2"`,
		`DSN="host=db user=bob password=hunter2"`, `"postgres://bob:hunter2@db/orders?sslmode=require"`,
		"PGHOST=db\nPGUSER=bob\nPGPASSWORD=hunter2", "password=hunter2;host=db;user=bob",
	} {
		if _, err := parseDSN(dsn); err != errBadDSN {
			t.Errorf("%q: got %v, want the expected forms", dsn, err)
		}
	}
	for _, dsn := range []string{
		"postgresql:///orders?host=db&user=bob", "postgres://bob:a;b=c@db/orders?options=-csearch_path%3Dshop", "host=db password=a;b=c",
		"password=a://b host=db", "TimeZone=Europe/Berlin host = db options='-c work_mem=1MB' shop.url=https://shop.example",
	} {
		if cc, err := parseDSN(dsn); err != nil || cc.Host != "db" {
			t.Errorf("%q: got %v, want the host db", dsn, err)
		}
	}
}

func TestHostaddrAndTLSParametersAreApplied(t *testing.T) {
	cc, err := parseDSN("postgres://bob@db.example:7,other.example/orders?hostaddr=127.0.0.1,127.0.0.2&ssl_min_protocol_version=TLSv1.3&sslmode=verify-full")
	if err != nil {
		t.Fatal(err)
	}
	if got, err := cc.LookupFunc(t.Context(), "other.example"); err != nil || len(got) != 1 || got[0] != "127.0.0.2" {
		t.Errorf("other.example resolves to %v, %v", got, err)
	}
	for _, config := range []*tls.Config{cc.TLSConfig, cc.Fallbacks[0].TLSConfig} {
		if config.MinVersion != tls.VersionTLS13 {
			t.Errorf("the minimum TLS version is %x, want 1.3", config.MinVersion)
		}
	}
	if cc.TLSConfig.ServerName != "db.example" {
		t.Errorf("the TLS server name is %q, want db.example", cc.TLSConfig.ServerName)
	}
}
