package mysql

import (
	"errors"
	"fmt"
	"maps"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"github.com/go-sql-driver/mysql"
	"github.com/hashicorp/go-hclog"
)

// errBadDSN replaces all errors from the DSN parsers, because some of them quote the DSN.
var errBadDSN = errors.New("invalid DSN: expected only user:password@tcp(host:3306)/database?parameters or mysql://user:password@host:3306/database?parameters, without a variable name or quotes (in a URL, percent-encode the password, such as %40 for @)")

// parseDSN parses a DSN, reads the certificate files that it names, and overrides the options that the driver depends on.
func parseDSN(dsn string, log hclog.Logger) (*mysql.Config, error) {
	cfg, err := parseLibraryDSN(dsn)
	if errors.Is(err, errBadDSN) {
		if scheme := urlForm.FindString(dsn); scheme != "" {
			cfg, err = parseURL(dsn[len(scheme):])
		} else {
			// The library expects the database's name after the last slash, even if that is in a parameter.
			cfg, err = parseLibraryDSN(fileParameter.ReplaceAllStringFunc(dsn, strings.NewReplacer("/", "%2F").Replace))
		}
	}
	if err != nil {
		return nil, err
	}
	if cfg.DBName == "" {
		return nil, errors.New("the DSN does not name a database")
	}
	if err := configureTLS(cfg); err != nil {
		return nil, err
	}
	for name := range cfg.Params {
		// SET password would change the account's password.
		if !variable.MatchString(name) || strings.EqualFold(name, "password") {
			return nil, errors.New("the DSN has a parameter that is neither a go-sql-driver/mysql option nor a session variable")
		}
	}
	cfg.MultiStatements = true   // the XA statements share a round trip with the branch's own
	cfg.InterpolateParams = true // arguments need no extra round trip
	cfg.ClientFoundRows = true   // count matched rows, even if they are unchanged
	cfg.CheckConnLiveness = true
	cfg.AllowAllFiles = false
	cfg.ColumnsWithAlias = false
	cfg.RejectReadOnly = false // it hides the server's error
	cfg.ParseTime = false
	cfg.Logger = libraryLog{log}
	if !strings.HasPrefix(cfg.Collation, "utf8mb4_") {
		cfg.Collation = ""
	}
	// The library quotes strings byte by byte, which is safe in UTF-8.
	if err := cfg.Apply(mysql.Charset("utf8mb4", cfg.Collation)); err != nil {
		return nil, errBadDSN
	}
	return cfg, nil
}

// fileParameter matches a parameter whose value is a path.
var fileParameter = regexp.MustCompile(`(?i)[?&]ssl[-_]?(?:ca|cert|key)=[^&]*`)

// plainName returns the same name for each tool's spelling, such as ssl-mode, ssl_mode and sslMode.
func plainName(parameter string) string {
	return strings.ToLower(strings.NewReplacer("-", "", "_", "").Replace(parameter))
}

// variable matches a variable name in a SET statement.
var variable = regexp.MustCompile(`^@{0,2}[A-Za-z_][A-Za-z0-9_.$]*$`)

// parseLibraryDSN calls the client library's parser. It hides the parser's error messages, and
// recovers from its panic on the parameter "strict".
func parseLibraryDSN(dsn string) (cfg *mysql.Config, err error) {
	defer func() {
		if recover() != nil {
			cfg, err = nil, errors.New("the DSN parameter strict is no longer supported: remove it; sessions always use strict mode")
		}
	}()
	// The library would read a variable name or an opening quote as a part of the user name.
	if cfg, err = mysql.ParseDSN(dsn); err != nil || strings.ContainsAny(cfg.User, `="'`) {
		return nil, errBadDSN
	}
	return cfg, nil
}

// urlForm matches a URL's scheme, including JDBC's prefix and SQLAlchemy's "+driver" suffix.
var urlForm = regexp.MustCompile(`^(?:jdbc:)?(?:mysql|mariadb)(?:\+[a-z0-9]+)?://`)

// parseURL parses what follows the scheme of a connection URL, as hosting platforms and other tools
// write it.
func parseURL(rest string) (*mysql.Config, error) {
	u, err := url.Parse("mysql://" + rest)
	if err != nil || u.Fragment != "" {
		return nil, errBadDSN
	}
	query, err := url.ParseQuery(u.RawQuery)
	if err != nil {
		return nil, errBadDSN
	}
	password, _ := u.User.Password()
	user, address := u.User.Username(), "tcp("+u.Host+")"
	var parameters []string
	for _, name := range slices.Sorted(maps.Keys(query)) {
		value := query.Get(name)
		switch plainName(name) {
		case "user":
			user = value
		case "password":
			password = value
		case "socket", "unixsocket":
			address = "unix(" + value + ")"
		default:
			parameters = append(parameters, name+"="+url.QueryEscape(value))
		}
	}
	cfg, err := parseLibraryDSN(address + "/" + url.PathEscape(strings.TrimPrefix(u.Path, "/")) + "?" + strings.Join(parameters, "&"))
	if err == nil {
		cfg.User, cfg.Passwd = user, password
	}
	return cfg, err
}

// libraryLog logs the client library's messages at debug level, because the same problems are also
// returned as errors.
type libraryLog struct{ log hclog.Logger }

func (l libraryLog) Print(v ...any) { l.log.Debug("connection", "library", fmt.Sprint(v...)) }
