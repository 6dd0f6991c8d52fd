package client

import (
	"os"
	"strings"
	"unicode"
)

// ConfigFromEnv returns the settings that the command line and the Python and Node libraries
// also read: DECREE_ENDPOINTS, DECREE_CA, DECREE_CERT, DECREE_KEY, and either DECREE_TOKEN or
// DECREE_TOKEN_FILE. [New] reports any problem in them.
func ConfigFromEnv() Config {
	get := func(name string) string { return strings.TrimRight(os.Getenv(name), "\r\n") }
	return Config{
		Endpoints: strings.FieldsFunc(get("DECREE_ENDPOINTS"), func(r rune) bool { return r == ',' || unicode.IsSpace(r) }),
		Security: Security{
			CA: get("DECREE_CA"), Certificate: get("DECREE_CERT"), Key: get("DECREE_KEY"),
			Token: get("DECREE_TOKEN"), TokenFile: get("DECREE_TOKEN_FILE"),
		},
	}
}
