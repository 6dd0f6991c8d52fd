package banktest

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
)

// This file has the DBA operation that changes the password of decree's user.

// failedLoginLimit is the number of consecutive failed logins that lock the account during a rotation.
const failedLoginLimit = 5

// rotatePassword changes the password and the DSN file at different times. The account must not get locked.
func (d *dba) rotatePassword() {
	first, second := fmt.Sprint("first", d.random.Uint32()), fmt.Sprint("second", d.random.Uint32())
	d.setPassword(first)
	d.writePassword(first)
	d.limitFailedLogins(true)
	d.awaitNoWarning()
	failures := func() int { return strings.Count(d.primary.Log(), "password authentication failed") }
	before := failures()
	d.underLoad(func() {
		d.oneOf(map[string]func(){
			"the DSN file is late": func() {
				d.setPassword(second)
				d.commitDespiteWarning()
				if d.maybe("decree loses its connections meanwhile") {
					d.oneOf(map[string]func(){
						"to the DBA":      func() { d.disconnect(d.primary) },
						"to a new leader": func() { d.changeLeader(false) },
					})
					d.awaitRefusal(ledgerA, "delays further logins")
				}
				d.writePassword(second)
			},
			"the DSN file is early": func() {
				d.writePassword(second)
				d.commitDespiteWarning()
				d.setPassword(second)
			},
			"the DBA sets the password back": func() {
				d.setPassword(second)
				d.commitDespiteWarning()
				d.setPassword(first)
			},
		})
		d.awaitNoWarning()
		d.disconnect(d.primary) // The next commits need logins.
	})
	if n := failures() - before; n >= failedLoginLimit { // PostgreSQL only logs them.
		d.t.Fatalf("%d logins failed", n)
	}
	d.limitFailedLogins(false)
	d.setPassword("")
	d.pointAt(d.primary)
	d.awaitNoWarning()
}

// commitDespiteWarning makes decree want more new connections than the account survives. Transfers must continue.
func (d *dba) commitDespiteWarning() {
	for range 2 * failedLoginLimit {
		d.awaitWarning(ledgerA)
	}
	d.awaitCommits()
}

func (d *dba) awaitNoWarning() {
	d.t.Helper()
	for _, name := range d.names {
		poll.NoError(d.t, "a login with the current DSN", func() error {
			found, err := d.Cluster.Admin.CheckParticipant(d.t.Context(), name.Stores[0].Name())
			if warnings := strings.Join(found.GetWarnings(), "\n"); err == nil && (!found.GetReachable() || strings.Contains(warnings, "the DSN ")) {
				return errors.New(found.GetError() + warnings)
			}
			return err
		})
	}
}

func (d *dba) setPassword(password string) {
	if d.engine == databases.Postgres {
		d.exec(d.primary, "ALTER ROLE teller PASSWORD '"+password+"'")
	} else {
		d.exec(d.primary, "ALTER USER teller@localhost IDENTIFIED BY '"+password+"'")
	}
}

func (d *dba) writePassword(password string) {
	dsn := strings.NewReplacer("user=postgres", "user=teller password="+password, "root@", "teller:"+password+"@").Replace(d.dsn(d.primary))
	d.writeDSN(ledgerA, dsn)
	d.writeDSN(secondName, dsn)
}

// limitFailedLogins turns the limit on or off. PostgreSQL has none, and only starts or stops asking for the password.
func (d *dba) limitFailedLogins(on bool) {
	switch {
	case d.engine == databases.Postgres:
		const rule = "local all teller scram-sha-256\n"
		path := filepath.Join(d.primary.Dir(), "data", "pg_hba.conf")
		content, err := os.ReadFile(path)
		d.must(err)
		rules := strings.TrimPrefix(string(content), rule)
		if on {
			rules = rule + rules
		}
		d.must(os.WriteFile(path, []byte(rules), 0o600))
		const loaded = "SELECT pg_conf_load_time()"
		before := d.exec(d.primary, loaded)
		d.exec(d.primary, "SELECT pg_reload_conf()")
		poll.Until(d.t, "the new rules", func() bool { return d.exec(d.primary, loaded) != before })
	case d.engine == databases.MySQL && on:
		d.exec(d.primary, fmt.Sprint("ALTER USER teller@localhost PASSWORD_LOCK_TIME 1 FAILED_LOGIN_ATTEMPTS ", failedLoginLimit))
	case d.engine == databases.MySQL:
		d.exec(d.primary, "ALTER USER teller@localhost PASSWORD_LOCK_TIME 0 FAILED_LOGIN_ATTEMPTS 0")
	case on:
		d.exec(d.primary, fmt.Sprint("SET GLOBAL max_password_errors = ", failedLoginLimit))
	default:
		d.exec(d.primary, "SET GLOBAL max_password_errors = DEFAULT")
	}
}
