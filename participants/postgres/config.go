package postgres

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/input"
	"github.com/decree-tx/decree/participants/marker"
	"github.com/decree-tx/decree/participants/statements"
)

const (
	// defaultConnections lets many branches share each WAL flush. On a server with a few cores, more
	// connections only add contention.
	defaultConnections = 32
	// minConnections allows one for prepares and one for commits and aborts, which free the locks that prepares
	// wait for.
	minConnections = 2
	// maxConnections is more than one client can usefully open to one server.
	maxConnections = 1000

	// defaultLockTimeout is well below the ten seconds that the coordinator allows for a prepare. It is the
	// last resort against a deadlock across databases, which neither database can detect.
	defaultLockTimeout = 2 * time.Second
	maxLockTimeout     = time.Minute
	// defaultStatementTimeout stops statements that a failed node left running.
	defaultStatementTimeout = 30 * time.Second
	maxStatementTimeout     = time.Hour
)

// Config is the JSON configuration of a PostgreSQL participant. For example:
//
//	{
//	  "dsn": "env:ORDERS_DSN",
//	  "catalogue": {
//	    "debit": {
//	      "sql": "UPDATE account SET balance = balance - $2 WHERE id = $1 AND balance >= $2",
//	      "params": ["account", "amount"],
//	      "expect_rows": 1
//	    }
//	  }
//	}
type Config struct {
	// DSN refers to a connection string in any format that libpq accepts. An
	// unsupported parameter, such as sslcrl, is rejected with an error that
	// names it. Each node resolves the reference for every new connection, so a
	// password can be rotated without downtime.
	//
	// PostgreSQL allows only a superuser or the role that prepared a transaction
	// to finish it. If the login changes, the new role must be a member of the old one.
	DSN participants.Reference `json:"dsn"`
	// Set defines the statements that requests may run: those in the catalogue,
	// and arbitrary SQL if "raw_sql" is true.
	statements.Set
	// Schema is the schema of the marker tables. The default is "public".
	Schema string `json:"schema,omitempty"`
	// Isolation is the isolation level of branches: "read committed",
	// "repeatable read" or "serializable". The default is the database's
	// setting for the role.
	Isolation string `json:"isolation,omitempty"`
	// Serializable makes transactions serializable across all participants that
	// have this setting. It implies the isolation level "serializable", and rejects
	// an application's branch at any other level.
	Serializable bool `json:"serializable,omitempty"`
	// MaxConnections limits each node's connections to the database. The
	// default is 32. One eighth of them are reserved for commits and aborts. If
	// the limit is lower than the number of concurrent callers, branches wait
	// for connections and fewer of them share each WAL flush. Consistent reads
	// and exports use up to six additional connections.
	MaxConnections int `json:"max_connections,omitempty"`
	// LockTimeout limits each wait for a lock. A branch that exceeds it votes
	// no. The default is 2s and the maximum is 1m.
	LockTimeout input.Duration `json:"lock_timeout,omitempty"`
	// StatementTimeout limits the run time of each statement. The default is
	// 30s and the maximum is 1h.
	StatementTimeout input.Duration `json:"statement_timeout,omitempty"`
	// Accept lists the findings whose risk the user takes, such as "async-standby".
	Accept participants.Accepted `json:"accept,omitempty"`
}

// parseConfig parses and validates a configuration, and fills in defaults. It rejects unknown fields and
// trailing data.
func parseConfig(raw []byte) (Config, error) {
	c := Config{
		Schema:           marker.PostgresSchema,
		MaxConnections:   defaultConnections,
		LockTimeout:      input.Duration(defaultLockTimeout),
		StatementTimeout: input.Duration(defaultStatementTimeout),
	}
	if err := input.Decode(raw, &c); err != nil {
		return Config{}, fmt.Errorf(`config: %w; expected an object such as {"dsn": "env:ORDERS_DSN", "catalogue": {...}}`, err)
	}
	if c.Serializable && c.Isolation == "" {
		c.Isolation = "serializable"
	}
	return c, c.Validate()
}

// Validate reports every problem with c.
func (c Config) Validate() error {
	var problems []error
	add := func(what string, err error) {
		if err != nil {
			problems = append(problems, fmt.Errorf("%s: %w", what, err))
		}
	}
	add("dsn", c.DSN.Validate())
	add("statements", c.Set.Validate())
	for _, name := range slices.Sorted(maps.Keys(c.Catalogue)) {
		add(fmt.Sprintf("catalogue %q", name), checkStatement(c.Catalogue[name].SQL))
	}
	if _, err := marker.NewPostgres(c.Schema); err != nil {
		problems = append(problems, err)
	}
	switch c.Isolation {
	case "", "serializable":
	case "read committed", "repeatable read":
		if c.Serializable {
			problems = append(problems, fmt.Errorf(`isolation: %q is too weak for "serializable": true; remove one of the two settings`, c.Isolation))
		}
	default:
		problems = append(problems, fmt.Errorf(`isolation: invalid value %.32q; use "read committed", "repeatable read" or "serializable"`, c.Isolation))
	}
	if c.MaxConnections < minConnections || c.MaxConnections > maxConnections {
		problems = append(problems, fmt.Errorf("max_connections: %d is out of range; it must be %d to %d", c.MaxConnections, minConnections, maxConnections))
	}
	add("lock_timeout", checkTimeout(c.LockTimeout, maxLockTimeout))
	add("statement_timeout", checkTimeout(c.StatementTimeout, maxStatementTimeout))
	return errors.Join(problems...)
}

// checkTimeout requires at least 1ms, because the server counts in milliseconds and treats 0 as no limit.
func checkTimeout(d input.Duration, limit time.Duration) error {
	if time.Duration(d) < time.Millisecond || time.Duration(d) > limit {
		return fmt.Errorf("%s is out of range; it must be 1ms to %s", time.Duration(d), limit)
	}
	return nil
}
