package mysql

// These tests check that the DSN formats of other tools are accepted, and that errors never quote a
// DSN.

import (
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"
)

func TestDSNForms(t *testing.T) {
	for dsn, want := range map[string]string{
		"ann:s3cret/@tcp(db.example:3307)/shop":                                             "ann s3cret/ tcp db.example:3307 shop tls unverified",
		"mysql://ann:s3cret%2F%40@db.example:3307/shop?ssl-mode=DISABLED":                   "ann s3cret/@ tcp db.example:3307 shop",
		"mysql://ann:s3cret@db.example/shop?ssl-mode=REQUIRED":                              "ann s3cret tcp db.example:3306 shop tls unverified",
		"mariadb://ann:s3cret@[::1]:3307/shop?sslmode=verify_identity":                      "ann s3cret tcp [::1]:3307 shop tls ::1",
		"mysql+pymysql://ann:s3cret@db.example/shop?charset=latin1&tls=false":               "ann s3cret tcp db.example:3306 shop",
		"mysql+pymysql://ann:s3cret@/shop?unix_socket=/run/mysqld.sock":                     "ann s3cret unix /run/mysqld.sock shop",
		"jdbc:mariadb://db.example:3307/shop?user=ann&password=s3cret%26&sslMode=PREFERRED": "ann s3cret& tcp db.example:3307 shop tls unverified",
	} {
		cfg, err := parseDSN(dsn, hclog.NewNullLogger())
		if err != nil {
			t.Errorf("%s: %v", dsn, err)
			continue
		}
		got := strings.Join([]string{cfg.User, cfg.Passwd, cfg.Net, cfg.Addr, cfg.DBName}, " ")
		switch {
		case cfg.TLS != nil && cfg.TLS.InsecureSkipVerify:
			got += " tls unverified"
		case cfg.TLS != nil:
			got += " tls " + cfg.TLS.ServerName
		}
		if got != want {
			t.Errorf("%s: %s, want %s", dsn, got, want)
		}
	}
	const secret = "hunter2"
	for dsn, word := range map[string]string{
		secret:  "user:password@tcp(host:3306)/database",
		"mysql": "mysql://user:password@host:3306/database",
		"host=db.example user=ann password=" + secret:                     "user:password@tcp(host:3306)/database",
		`"ann:` + secret + `@tcp(db.example)/shop"`:                       "without a variable name or quotes",
		"DSN=ann:" + secret + "@tcp(db.example)/shop":                     "user:password@tcp(host:3306)/database",
		"export URL='mysql://ann:" + secret + "@db.example/shop'":         "user:password@tcp(host:3306)/database",
		"Server=db.example;Database=shop;Uid=ann;Pwd=" + secret:           "user:password@tcp(host:3306)/database",
		"postgres://ann:" + secret + "@db.example/shop":                   "mysql://",
		"mysql://ann:" + secret + "#1@db.example/shop":                    "%40",
		"mysql://ann:" + secret + "%@db.example/shop":                     "%40",
		"mysql://ann:" + secret + "@db.example":                           "does not name a database",
		"mysql://ann:" + secret + "@db.example/shop?ssl-mode=" + secret:   "VERIFY_IDENTITY",
		"ann:" + secret + "@tcp(db.example)/shop?strict=true":             "strict",
		"ann:" + secret + "@tcp(db.example)/shop?password=" + secret:      "neither",
		"ann@tcp(db.example)/shop?" + secret + ";%20x=1":                  "neither",
		"jdbc:sqlserver://db.example;user=ann;password=" + secret + "/db": "mysql://",
	} {
		if _, err := parseDSN(dsn, hclog.NewNullLogger()); err == nil || !strings.Contains(err.Error(), word) || strings.Contains(err.Error(), secret) {
			t.Errorf("%s: %v, want a word about %s", dsn, err, word)
		}
	}
}
