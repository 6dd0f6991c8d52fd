package config

import (
	"os"

	"github.com/spf13/pflag"
)

// Rereader returns a function that calls [Load] again. It returns nil unless the settings come from a regular
// file: flags and variables cannot change, and a pipe can be read only once.
func Rereader(flags *pflag.FlagSet, environ, ignored []string) func() (Server, error) {
	path, err := Path(filePath(flags, decreeVariables(environ)))
	if err != nil {
		return nil
	}
	if info, err := os.Stat(path); err != nil || !info.Mode().IsRegular() {
		return nil
	}
	return func() (Server, error) { return Load(flags, environ, ignored) }
}
