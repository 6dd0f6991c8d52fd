package mysql

import (
	"bytes"
	"crypto/x509"
	"fmt"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/participants/loopback/ports"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/transport/certs"
)

// pemFiles writes certificates and keys to a directory that a server can read, and returns its path.
// The server's certificate is for the name localhost only.
func pemFiles(t *testing.T) string {
	t.Helper()
	issued := func(pair certs.Pair, err error) certs.Pair {
		if err != nil {
			t.Fatal(err)
		}
		return pair
	}
	ca, other := issued(certs.NewAuthority("provider", 2*time.Hour)), issued(certs.NewAuthority("other", 2*time.Hour))
	server := issued(certs.Issue(ca, certs.Request{Identity: certs.Identity{Role: certs.Participant, Name: "db"}, Hosts: []string{"localhost"}, Lifetime: time.Hour}))
	client := issued(certs.Issue(ca, certs.Request{Identity: certs.Identity{Role: certs.Client, Name: "decree"}, Lifetime: time.Hour}))
	dir, err := os.MkdirTemp("", "decree-tls")
	if err == nil {
		t.Cleanup(func() { os.RemoveAll(dir) })
		err = os.Chmod(dir, 0o755)
	}
	if err != nil {
		t.Fatal(err)
	}
	for name, text := range map[string][]byte{
		"ca.pem": ca.Certificate, "other.pem": other.Certificate, "server.pem": server.Certificate, "server.key": server.Key,
		"client.pem": client.Certificate, "client.key": client.Key, "both.pem": slices.Concat(client.Key, bytes.ReplaceAll(client.Certificate, []byte("\n"), []byte("\r"))),
		"bundle.pem":    append(bytes.Repeat(other.Certificate, 400), ca.Certificate...),
		"windows.pem":   append([]byte("\ufeff"), bytes.ReplaceAll(ca.Certificate, []byte("\n"), []byte("\r\n"))...),
		"encrypted.key": []byte("-----BEGIN ENCRYPTED PRIVATE KEY-----\nAAAA\n-----END ENCRYPTED PRIVATE KEY-----\n"),
	} {
		if err := os.WriteFile(filepath.Join(dir, name), text, 0o644); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

func TestLocalCheckExplainsUnusableTLSFiles(t *testing.T) {
	t.Parallel()
	dir := pemFiles(t)
	for parameters, want := range map[string]string{
		"ssl-ca=DIR/gone.pem":     "ssl-ca: cannot read the file on this node: no such file",
		"ssl-ca=DIR":              "is a directory",
		"ssl-ca=":                 "ssl-ca is empty",
		"ssl-ca=DIR/client.key":   "no certificate",
		"ssl-cert=DIR/client.pem": "add ssl-key",
		"ssl-key=DIR/client.key":  "needs ssl-cert",
		"ssl-cert=DIR/client.pem&ssl-key=DIR/gone.key":      "ssl-key: cannot read",
		"ssl-cert=DIR/client.pem&ssl-key=DIR/server.key":    "does not match",
		"ssl-cert=DIR/client.pem&ssl-key=DIR/encrypted.key": "passphrase",
	} {
		for _, form := range []string{"ann:hunter2@tcp(db.example)/shop?", "mysql://ann:hunter2@db.example/shop?"} {
			got := fmt.Sprint(Driver{}.CheckLocal(new(testDatabase).registration(t, form+strings.ReplaceAll(parameters, "DIR", dir), "")))
			if !strings.Contains(got, want) || strings.Contains(got, "hunter2") || strings.Contains(got, dir) {
				t.Errorf("%s%s: %s, want %q and no part of the DSN", form, parameters, got, want)
			}
		}
	}
}

// iamToken returns a password with the special characters of an RDS token.
func iamToken(repeats int) string {
	return "db.example:3306/?Action=connect&DBUser=app&X-Amz-Security-Token=" + strings.Repeat("s3cret%2F+/=", repeats)
}

func TestDSNKeepsALongTokenIntact(t *testing.T) {
	t.Parallel()
	token, rest := iamToken(400), "/shop?allowCleartextPasswords=true&ssl-ca="+pemFiles(t)+"/ca.pem"
	for _, dsn := range []string{"ann@example.com:" + token + "@tcp(db.example)", "mysql://ann%40example.com:" + url.QueryEscape(token) + "@db.example"} {
		cfg, err := parseDSN(dsn+rest, logger())
		if err != nil || cfg.User != "ann@example.com" || cfg.Passwd != token || !cfg.AllowCleartextPasswords || cfg.TLS == nil || cfg.AllowFallbackToPlaintext {
			t.Errorf("%.40s: %+v, %v", dsn, cfg, err)
		}
	}
}

// managedDatabase imitates a managed service. Its server has a private authority, and the login app
// needs TLS and has only the documented privileges.
func managedDatabase(t *testing.T) (db *testDatabase, dir string, port int) {
	t.Helper()
	dir, port = pemFiles(t), int(netip.MustParseAddrPort(ports.ForTest(t)).Port())
	db = newTestDatabase(t, databases.ForTest(t, databases.MySQLOrMariaDB(), databases.Options{Port: port, Settings: map[string]string{
		"ssl_ca": dir + "/ca.pem", "ssl_cert": dir + "/server.pem", "ssl_key": dir + "/server.key",
	}}))
	db.registered(t, db.server.DSN(db.database), "")
	db.exec(t, "CREATE USER app IDENTIFIED BY 'pw' REQUIRE SSL")
	db.exec(t, "GRANT SELECT, INSERT, UPDATE, DELETE ON "+db.database+".* TO app")
	db.exec(t, "GRANT "+db.rights()+" ON *.* TO app")
	return db, dir, port
}

func TestTLSOptionsWorkInEveryDSNForm(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db, dir, port := managedDatabase(t)
	check := func(host, parameters, wantError string) {
		t.Helper()
		for _, form := range []string{"app:pw@tcp(%s:%d)/%s?%s", "mysql://app:pw@%s:%d/%s?%s", "jdbc:mysql://%s:%d/%s?%s&user=app&password=pw"} {
			dsn := fmt.Sprintf(form, host, port, db.database, strings.ReplaceAll(parameters, "DIR", dir))
			_, err := Driver{}.Probe(callContext(t), db.registration(t, dsn, ""), logger())
			if (err == nil) != (wantError == "") || !strings.Contains(fmt.Sprint(err), wantError) {
				t.Errorf("%s: %v, want %q", dsn, err, wantError)
			}
		}
	}
	_, _ = x509.SystemCertPool() // With the race detector, reading the system's authorities can outlast a connection's timeout.
	const named, unnamed = "localhost", "127.0.0.1"
	check(named, "ssl-mode=VERIFY_IDENTITY&ssl-ca=DIR/ca.pem", "")
	check(named, "tls=true&ssl_ca=DIR%2Fbundle.pem", "")
	check(named, "ssl-mode=VERIFY_IDENTITY&ssl-ca=DIR/other.pem", "unknown authority")
	check(named, "ssl-mode=VERIFY_CA", "unknown authority")
	check(unnamed, "ssl-mode=VERIFY_IDENTITY&ssl-ca=DIR/ca.pem", "cannot validate certificate for 127.0.0.1")
	check(unnamed, "sslMode=verify_ca&sslCa=DIR/windows.pem", "")
	check(unnamed, "ssl-ca=DIR/other.pem", "unknown authority")
	check(unnamed, "ssl-mode=REQUIRED&ssl-ca=DIR/other.pem", "")
	check(unnamed, "ssl-mode=DISABLED&ssl-ca=DIR/gone.pem", "Access denied")

	check(named, "allowCleartextPasswords=true", "does not require TLS")
	check(named, "allowCleartextPasswords=true&tls=preferred", "does not require TLS")
	check(named, "allowCleartextPasswords=true&ssl-ca=DIR/ca.pem", "")
	check(named, "allowCleartextPasswords=true&ssl-mode=REQUIRED", "")
	stored := db.registration(t, fmt.Sprintf("app:pw@tcp(%s:%d)/%s?allowCleartextPasswords=true", named, port, db.database), "")
	stored.Revision = 1
	if _, err := (Driver{}).Probe(callContext(t), stored, logger()); err != nil {
		t.Errorf("a stored registration must still connect: %v", err)
	}

	db.exec(t, "ALTER USER app REQUIRE X509")
	check(unnamed, "ssl-ca=DIR/ca.pem", "Access denied")
	check(unnamed, "ssl-ca=DIR/ca.pem&ssl-cert=DIR/client.pem&ssl-key=DIR/client.key", "")
	check(unnamed, "ssl-cert=DIR/both.pem", "")
}

func TestDSNWithoutAModeUsesTLSIfTheServerOffersIt(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	cipher := func(db *testDatabase, port int) string {
		p := db.openAt(t, db.server.DSNAt(fmt.Sprintf("127.0.0.1:%d", port), db.database), rawSQL)
		return returnedValue(t, p, raw("SELECT variable_value AS v FROM "+map[bool]string{true: "performance", false: "information"}[db.isMySQL()]+
			"_schema.session_status WHERE variable_name = 'Ssl_cipher'"))
	}
	if db, _, port := managedDatabase(t); cipher(db, port) == `""` {
		t.Error("the connection is not encrypted, although the server offers TLS")
	}
	port := int(netip.MustParseAddrPort(ports.ForTest(t)).Port())
	off := map[string]string{"ssl": "OFF"}
	if databases.MySQLOrMariaDB() == databases.MySQL {
		off = map[string]string{"tls_version": "''"}
	}
	if got := cipher(newTestDatabase(t, databases.ForTest(t, databases.MySQLOrMariaDB(), databases.Options{Port: port, Settings: off})), port); got != `""` {
		t.Errorf("the cipher is %s on a server without TLS", got)
	}
}

func TestOpenParticipantUsesRenewedFilesAndTokens(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db, dir, port := managedDatabase(t)
	dsn := func(password string) string {
		return fmt.Sprintf("app:%s@tcp(127.0.0.1:%d)/%s?ssl-ca=%s/bundle.pem&ssl-cert=%[4]s/both.pem", password, port, db.database, dir)
	}
	p, b := db.openAt(t, dsn("pw"), ""), branchOf(add("tea"))
	mustPrepare(t, p, b)

	token := iamToken(15) // MySQL's own plugin limits a password to 256 bytes
	db.exec(t, "ALTER USER app IDENTIFIED BY '"+token+"' REQUIRE X509")
	for _, err := range []error{
		db.server.Stop(t.Context()),
		os.RemoveAll(dir),
		os.Rename(pemFiles(t), dir),
		os.WriteFile(strings.TrimPrefix(string(p.cfg.DSN), "file:"), []byte(dsn(token)), 0o600),
		db.server.Restart(t.Context()),
	} {
		if err != nil {
			t.Fatal(err)
		}
	}
	poll.Until(t, "the commit", func() bool { return p.Commit(callContext(t), b) == nil })
	if n := db.count(t, "tea"); n != 1 {
		t.Errorf("the counter is %d, want 1", n)
	}
}
