package postgres

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"maps"
	"net"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
)

var errBadDSN = errors.New("invalid PostgreSQL connection string: expected only postgres://USER:PASSWORD@HOST:5432/DATABASE, or the libpq form host=HOST user=USER, without a variable name or quotes")

// parseDSN parses a libpq connection string. Its errors never quote the input, because one misplaced character
// can make the password parse as any other field, even as a parameter name.
func parseDSN(secret string) (*pgx.ConnConfig, error) {
	if !namesServer.MatchString(secret) {
		return nil, errBadDSN
	}
	pc, err := pgxpool.ParseConfig(secret) // this also accepts pgx's pool parameters
	if err != nil {
		for _, known := range parseErrors {
			if strings.Contains(err.Error(), known.pgxText) {
				return nil, errors.New(known.message)
			}
		}
		return nil, errBadDSN
	}
	cc := pc.ConnConfig
	if err := applyParameters(cc); err != nil {
		return nil, err
	}
	// pgx accepts any text that starts with NAME=. If a whole connection string ends up in one value, it
	// would connect to the default server, or send the password to a name server.
	for name, value := range cc.RuntimeParams {
		freeText := name == "options" || name == "application_name" || strings.Contains(name, ".")
		if !settingName.MatchString(name) || !freeText && (strings.Contains(value, "=") || strings.Contains(value, "://")) {
			return nil, errBadDSN
		}
	}
	if names := cc.Host + cc.User + cc.Database; strings.Contains(names, ";") && strings.Contains(names, "=") {
		return nil, errBadDSN
	}
	return cc, nil
}

// namesServer matches a URL, or the libpq form with a host, a service or a database. pgx would send any other
// NAME=VALUE pairs, such as PGPASSWORD=... from a .env file, to the default server as settings.
var namesServer = regexp.MustCompile(`^postgres(ql)?://|(^|\s)(host|hostaddr|service|dbname)\s*=`)

// settingName matches the name of a server setting.
var settingName = regexp.MustCompile(`^[A-Za-z_][A-Za-z0-9_.]*$`)

// parseErrors maps pgx's errors, which can quote the DSN, to messages that do not.
var parseErrors = []struct{ pgxText, message string }{
	{"failed to configure TLS", "cannot use sslmode, sslrootcert, sslcert, sslkey or sslpassword: check that the files exist and are readable on this node"},
	{"failed to read service", "parameter service: not defined in this node's service file"},
	{"invalid port", "parameter port: invalid port number"},
	{"port numbers to", "port and host have different numbers of entries"},
	{"invalid connect_timeout", "parameter connect_timeout: must be a number of seconds"},
	{"unknown target_session_attrs", "parameter target_session_attrs: invalid value"},
	{"unknown channel_binding", "parameter channel_binding: invalid value"},
	{"invalid require_auth", "parameter require_auth: invalid value"},
	{"invalid sslcertmode", "parameter sslcertmode: invalid value"},
	{"protocol_version", "unsupported min_protocol_version or max_protocol_version"},
}

// parameters implements the libpq parameters (as of PostgreSQL 18) that pgx does not know. pgx would send them
// to the server as settings, and the server would reject them.
var parameters = map[string]func(*connection, string) error{
	"keepalives":          (*connection).keepalives,
	"keepalives_idle":     func(c *connection, v string) error { return seconds(&c.dialer.KeepAliveConfig.Idle, v) },
	"keepalives_interval": func(c *connection, v string) error { return seconds(&c.dialer.KeepAliveConfig.Interval, v) },
	"keepalives_count":    (*connection).keepalivesCount,
	"tcp_user_timeout":    (*connection).userTimeout,

	"hostaddr": (*connection).hostaddr,
	"ssl_min_protocol_version": func(c *connection, v string) error {
		return c.tls(v, func(t *tls.Config, v uint16) { t.MinVersion = v })
	},
	"ssl_max_protocol_version": func(c *connection, v string) error {
		return c.tls(v, func(t *tls.Config, v uint16) { t.MaxVersion = v })
	},

	// These have no effect: the driver sets its own application name, TLS compression is obsolete, only one
	// host accepts writes, and pgx uses no GSS library.
	"fallback_application_name": allowOnly("", "*"),
	"sslcompression":            allowOnly("", "*"),
	"load_balance_hosts":        allowOnly("must be disable or random", "disable", "random"),
	"gsslib":                    allowOnly("", "*"),

	"gssencmode":          allowOnly("GSSAPI encryption is not supported: set it to disable, and use sslmode=require or stricter", "disable", "prefer"),
	"gssdelegation":       allowOnly("credential delegation is not supported: remove the parameter", "0"),
	"requiressl":          allowOnly("use sslmode=require instead", "0"),
	"replication":         allowOnly("branches need an ordinary connection: remove the parameter", "false", "off", "no", "0"),
	"requirepeer":         allowOnly(unsupported),
	"sslcrl":              allowOnly(unsupported),
	"sslcrldir":           allowOnly(unsupported),
	"sslkeylogfile":       allowOnly(unsupported),
	"scram_client_key":    allowOnly(unsupported + "; use password instead"),
	"scram_server_key":    allowOnly(unsupported + "; use password instead"),
	"oauth_issuer":        allowOnly(unsupported),
	"oauth_client_id":     allowOnly(unsupported),
	"oauth_client_secret": allowOnly(unsupported),
	"oauth_scope":         allowOnly(unsupported),
}

const unsupported = "not supported"

// allowOnly accepts the empty value and the allowed ones. "*" allows any value.
func allowOnly(problem string, allowed ...string) func(*connection, string) error {
	return func(_ *connection, value string) error {
		if value == "" || slices.Contains(allowed, value) || slices.Contains(allowed, "*") {
			return nil
		}
		return errors.New(problem)
	}
}

// applyParameters applies the parameters above and reports every one that is invalid or unsupported.
func applyParameters(cc *pgx.ConnConfig) error {
	c := &connection{ConnConfig: cc, dialer: net.Dialer{KeepAliveConfig: net.KeepAliveConfig{Enable: true}}}
	var problems []error
	for _, name := range slices.Sorted(maps.Keys(parameters)) {
		value, ok := cc.RuntimeParams[name]
		if !ok {
			continue
		}
		delete(cc.RuntimeParams, name)
		if err := parameters[name](c, value); err != nil {
			problems = append(problems, fmt.Errorf("parameter %s: %w", name, err))
		}
	}
	cc.DialFunc = c.dialer.DialContext // connect_timeout bounds the context
	return errors.Join(problems...)
}

// connection holds the settings that applyParameters builds.
type connection struct {
	*pgx.ConnConfig
	dialer net.Dialer
}

func (c *connection) keepalives(value string) error {
	n, err := number(value)
	if n == 0 && err == nil {
		c.dialer.KeepAliveConfig.Enable = false
		c.dialer.KeepAlive = -1 // disabled
	}
	return err
}

func (c *connection) keepalivesCount(value string) (err error) {
	c.dialer.KeepAliveConfig.Count, err = number(value)
	if c.dialer.KeepAliveConfig.Count == 0 {
		c.dialer.KeepAliveConfig.Count = -1 // the system default
	}
	return err
}

func seconds(into *time.Duration, value string) error {
	n, err := number(value)
	*into = time.Duration(n) * time.Second
	if n == 0 {
		*into = -1 // the system default
	}
	return err
}

func (c *connection) userTimeout(value string) error {
	n, err := number(value)
	if n > 0 {
		c.dialer.Control = userTimeout(n)
	}
	return err
}

func number(value string) (int, error) {
	n, err := strconv.ParseInt(strings.TrimSpace(value), 10, 32)
	if err != nil {
		return 0, errors.New("must be an integer")
	}
	return max(0, int(n)), nil
}

// hostaddr connects to the given addresses without a DNS lookup. Certificates are still verified against the
// names in host.
func (c *connection) hostaddr(value string) error {
	if value == "" {
		return nil
	}
	hosts := []string{c.Host}
	for _, next := range c.Fallbacks {
		if !slices.Contains(hosts, next.Host) {
			hosts = append(hosts, next.Host)
		}
	}
	addresses := strings.Split(value, ",")
	if len(addresses) != len(hosts) || strings.HasPrefix(hosts[0], "/") {
		return errors.New("must have one address for each name in host")
	}
	for _, address := range addresses {
		if net.ParseIP(address) == nil {
			return errors.New("must be IP addresses")
		}
	}
	c.LookupFunc = func(_ context.Context, host string) ([]string, error) {
		return []string{addresses[slices.Index(hosts, host)]}, nil
	}
	return nil
}

// tls sets a protocol version on the main TLS configuration and on those of all fallbacks.
func (c *connection) tls(value string, set func(*tls.Config, uint16)) error {
	if value == "" {
		return nil
	}
	version, ok := map[string]uint16{
		"tlsv1": tls.VersionTLS10, "tlsv1.1": tls.VersionTLS11, "tlsv1.2": tls.VersionTLS12, "tlsv1.3": tls.VersionTLS13,
	}[strings.ToLower(value)]
	if !ok {
		return errors.New("must be TLSv1, TLSv1.1, TLSv1.2 or TLSv1.3")
	}
	if c.TLSConfig != nil {
		set(c.TLSConfig, version)
	}
	for _, next := range c.Fallbacks {
		if next.TLSConfig != nil {
			set(next.TLSConfig, version)
		}
	}
	return nil
}
