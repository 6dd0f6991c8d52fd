package participants

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/decree-tx/decree/participants/input"
)

// Reference refers to a secret without containing it. "env:NAME" refers to an
// environment variable and "file:/PATH" to a file. Registrations are replicated
// and displayed, so they contain only references, which each node resolves
// locally.
type Reference string

// maxSecret is the maximum size of a secret file in bytes. It is enough for a certificate chain,
// and keeps a file that was named by mistake from exhausting memory.
const maxSecret = 64 << 10

var envName = regexp.MustCompile(`^[A-Za-z_][A-Za-z0-9_]*$`)

// The formats of the database connection strings that a secret can hold. The
// PostgreSQL drivers also accept libpq's "host=... user=..." format.
const (
	PostgresDSN = "postgres://USER:PASSWORD@HOST:5432/DATABASE"
	MySQLDSN    = "USER:PASSWORD@tcp(HOST:3306)/DATABASE"
)

// foreignDSNs are the connection strings of other tools, which people paste.
var foreignDSNs = []struct {
	tool string
	form *regexp.Regexp
}{
	{"a JDBC URL", regexp.MustCompile(`(?i)^\s*jdbc:`)},
	{"an R2DBC URL", regexp.MustCompile(`(?i)^\s*r2dbc:`)},
	{"a SQLAlchemy URL", regexp.MustCompile(`(?i)^\s*[a-z0-9]+\+[a-z0-9_]+://`)},
	{"a PDO connection string", regexp.MustCompile(`^\s*(pgsql|mysql):[a-z_]+=`)},
	// Match only host and name fields, which never contain a semicolon. A password may.
	{"a .NET or ODBC connection string", regexp.MustCompile(
		`(?i)^\s*(host|server|data source|driver|dsn|port|database|initial catalog|user id|username|user|uid)\s*=[^;=]*;\s*[a-z][a-z ]*=`)},
}

// ForeignDSN recognizes connection strings that are meant for other tools. It
// returns a description such as "a JDBC URL", or "" if secret is not in one of
// those formats.
func ForeignDSN(secret string) string {
	for _, f := range foreignDSNs {
		if f.form.MatchString(secret) {
			return f.tool
		}
	}
	return ""
}

// assignedDSN matches a line of a .env file or a shell script that assigns a connection string.
var assignedDSN = regexp.MustCompile(
	`(?m)^\s*(export\s+\w+=|[A-Z_][A-Z0-9_]*\s*=\s*["']?([a-z][a-z0-9+:]*://|(host|user|dbname)=|\S*@(tcp\(|unix\(|/)))`)

// CheckBareDSN returns an error if secret is a variable assignment, such as
// DATABASE_URL=postgres://..., instead of a connection string. The error never
// includes any part of secret.
func CheckBareDSN(secret string) error {
	if assignedDSN.MatchString(secret) {
		return errors.New(`the DSN is a variable assignment (NAME=...): keep only the connection string, without "export", the name and the quotes`)
	}
	return nil
}

// Validate returns an error if r is not a well-formed reference. The error
// never includes r, which might be a secret that was entered by mistake.
func (r Reference) Validate() error {
	kind, name, _ := strings.Cut(string(r), ":")
	switch {
	case r == "":
		return errors.New("missing or empty")
	case kind == "env" && envName.MatchString(name), kind == "file" && filepath.IsAbs(name):
		return nil
	}
	err := errors.New("expected a secret reference (env:NAME or file:/PATH), not the secret itself")
	if kind == "file" {
		err = errors.New("the secret file must have an absolute path (file:/PATH), because each node reads its own copy")
	}
	if tool := ForeignDSN(string(r)); tool != "" {
		return fmt.Errorf("%w; the secret must have the form %s or %s, not %s", err, PostgresDSN, MySQLDSN, tool)
	}
	return err
}

// Resolve returns the current value of the secret on this node, without
// trailing newlines. It may block to read a file. Errors include the reference
// but never the secret.
func (r Reference) Resolve() (string, error) {
	if err := r.Validate(); err != nil {
		return "", err
	}
	kind, name, _ := strings.Cut(string(r), ":")
	read := readSecretFile
	if kind == "env" {
		read = readSecretVariable
	}
	secret, err := read(name)
	if err != nil {
		return "", fmt.Errorf("secret %s: %w", r, err)
	}
	if secret = strings.TrimRight(secret, "\r\n"); secret == "" {
		return "", fmt.Errorf("secret %s is empty on this node", r)
	}
	return secret, nil
}

func readSecretVariable(name string) (string, error) {
	secret, ok := os.LookupEnv(name)
	if !ok {
		return "", errors.New("the variable is not set on this node")
	}
	return secret, nil
}

func readSecretFile(path string) (string, error) {
	content, err := input.ReadFile(path, maxSecret)
	return string(content), err
}
