package config

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
	"unicode/utf16"

	"github.com/decree-tx/decree/cluster"
)

// These tests cover the variations that people write in files, variables and flags. Each must
// either be understood, or be rejected with its line and the correct form. Existing data must never
// be ignored.

func TestCommonSpellingsAreAccepted(t *testing.T) {
	check := func(t *testing.T, got Server, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		if got.DefaultTimeout != 5*time.Second || got.Retention != 7*24*time.Hour || got.MaxPayload != 512<<10 ||
			got.LogLevel != "info" || got.LogStore != string(cluster.WAL) || got.HTTPAddr != "LOCALHOST:7201" {
			t.Errorf("read as %+v", got)
		}
	}
	const file = "default_timeout: 5 s\nretention: 7d\nmax_payload: 512 kib\nlog_level: INFO\nlog_store: WAL\nhttp_addr: LOCALHOST:7201\n"
	units := []byte{0xFF, 0xFE}
	for _, unit := range utf16.Encode([]rune(file)) {
		units = append(units, byte(unit), byte(unit>>8))
	}
	for name, file := range map[string]string{
		"a file": file, "a file with Windows' line ends": strings.ReplaceAll(file, "\n", "\r\n"), "a marked file": "\uFEFF" + file, "a file in UTF-16": string(units),
	} {
		t.Run(name, func(t *testing.T) {
			got, err := load(t, enough, nil, file)
			check(t, got, err)
		})
	}
	var environ, flags []string
	for line := range strings.Lines(file) {
		key, value, _ := strings.Cut(strings.TrimSpace(line), ": ")
		environ = append(environ, envPrefix+strings.ToUpper(key)+"="+value)
		flags = append(flags, "--"+strings.ReplaceAll(key, "_", "-"), value)
	}
	t.Run("variables", func(t *testing.T) {
		got, err := load(t, enough, environ, "")
		check(t, got, err)
	})
	t.Run("flags", func(t *testing.T) {
		got, err := load(t, append(flags, enough...), nil, "")
		check(t, got, err)
	})
}

func TestBareIPv6(t *testing.T) {
	got, err := load(t, []string{"--node-id", "n1", "--data-dir", "d"}, nil,
		"http_addr:\u00A0[::1]:7201 # mine\r\npeers:\n  n1: [::1]:7301\n  n2: \"[::1]:7302\"\nlog_level: warn\n")
	if err != nil || got.HTTPAddr != "[::1]:7201" || got.Peers.String() != "n1=[::1]:7301,n2=[::1]:7302" || got.LogLevel != "warn" {
		t.Errorf("%+v, %v", got, err)
	}
}

func TestErrorsIncludeTheLineNumber(t *testing.T) {
	const head = "# n1 of three\n\nlog_level: info\nretention: 48h\n"
	for text, want := range map[string]string{
		"# f\xFCr K\xF6ln\n":                 ":5: not UTF-8: save the text as UTF-8",
		"max_payload: 512KB\n":               `:5: max_payload: "512KB": use 512KiB for powers of 1024, or 512000 for powers of 1000`,
		"max_payload: 1 M\n":                 `:5: max_payload: "1 M": use 1MiB for powers of 1024, or 1000000 for powers of 1000`,
		"default_timeout: 5\n":               `:5: default_timeout: "5": want a duration with its unit, such as 5s`,
		"http_addr: [::1]x\nlog_format: x\n": ":5: invalid YAML",
		"http_addr: 'x\nlog_format: text\n":  ":5: invalid YAML",
		"log_format: text\nhttp_addr @x\n":   ":6: expected a setting",
		"peers:\n  n1: a:1\n  n2: [b\n":      ":7: invalid YAML",
		"log_format: text\n- x\n":            ":6: expected a setting",
		"log_format: text\nx: &a b\n  c\n":   ":6: x: unknown setting",
		"data_dir: ~bob/x\n":                 `:5: data_dir: "~bob/x": ~bob is not expanded here`,
		"data_dir: $HOME/x\n":                `:5: data_dir: "$HOME/x": $HOME is not expanded here`,
	} {
		_, err := load(t, enough, nil, head+text)
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v, want %q in it", text, err, want)
		}
	}
}

func TestTildeExpandsToTheHomeDirectory(t *testing.T) {
	home := t.TempDir()
	t.Setenv("HOME", home)
	t.Chdir(t.TempDir())
	dataDir := func() (string, error) {
		got, err := load(t, []string{"--node-id", "n1", "--peers", "n1=127.0.0.1:7301"}, nil, "data_dir: ~/decree\n")
		return got.DataDir, err
	}
	if got, err := dataDir(); err != nil || got != filepath.Join(home, "decree") {
		t.Errorf("the home directory: %s, %v", got, err)
	}
	// Data in a directory literally named ~ must not be ignored.
	if err := os.MkdirAll("~/decree/wal", 0o700); err != nil {
		t.Fatal(err)
	}
	if got, err := dataDir(); err == nil || !strings.Contains(err.Error(), "literally named ~") || !strings.Contains(err.Error(), "use ./~/decree") {
		t.Errorf("a node would start empty in %s: %v", got, err)
	} else if strings.Contains(err.Error(), "data-dir: missing") {
		t.Errorf("the rejected setting is also reported as missing: %v", err)
	}
	if err := os.Rename("~/decree", filepath.Join(home, "decree")); err != nil {
		t.Fatal(err)
	}
	if got, err := dataDir(); err != nil || got != filepath.Join(home, "decree") {
		t.Errorf("moved home: %s, %v", got, err)
	}
	if err := os.Mkdir("$x", 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(home, "n1.yaml"), []byte("log_level: warn\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if got, err := load(t, enough, []string{"DECREE_CONFIG=~/n1.yaml"}, ""); err != nil || got.LogLevel != "warn" {
		t.Errorf("a configuration at home: %+v, %v", got, err)
	}
	mustHold := filepath.Join("$x", "file")
	if err := os.WriteFile(mustHold, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if got, err := Path(mustHold); err != nil || got != mustHold {
		t.Errorf("a file of that very name: %s, %v", got, err)
	}
}
