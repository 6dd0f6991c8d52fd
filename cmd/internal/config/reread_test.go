package config

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spf13/pflag"
)

func TestOnlyARegularFileIsReread(t *testing.T) {
	flags := pflag.NewFlagSet("", pflag.ContinueOnError)
	Register(flags)
	if Rereader(flags, nil, nil) != nil || Rereader(flags, []string{fileEnv + "=" + os.DevNull}, nil) != nil {
		t.Error("settings without a regular file would be read again")
	}
	path := filepath.Join(t.TempDir(), "decree.yaml")
	if err := os.WriteFile(path, []byte("log_levle: info"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := Rereader(flags, []string{fileEnv + "=" + path}, nil)(); err == nil || !strings.Contains(err.Error(), "log_levle") {
		t.Errorf("got %v, want the mistake in the file", err)
	}
}
