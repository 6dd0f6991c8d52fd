package config

import (
	"errors"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
)

// These tests check that contexts are read correctly whether decree or an editor wrote them, and
// that errors include their position.

func contextsForTest(t *testing.T) Contexts {
	t.Helper()
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	s, err := OpenContexts()
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func writeContext(t *testing.T, s Contexts, name, text string) {
	t.Helper()
	if err := os.MkdirAll(filepath.Dir(s.Path(name)), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(s.Path(name), []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

func TestContextsRoundTrip(t *testing.T) {
	s := contextsForTest(t)
	for name, c := range map[string]Context{
		"local":  {Endpoints: []string{"127.0.0.1:7101"}},
		"v6":     {Endpoints: []string{"[::1]:7101", "[::1]:7102"}, CA: "/a b/#1: \"ü\".pem"},
		"s.2-eu": {Endpoints: []string{"a:1", "b:1"}, CA: "/ca.pem", Cert: "/ada.pem", Key: "/ada.key", TokenFile: "/token"},
	} {
		if err := s.Write(name, c); err != nil {
			t.Fatal(err)
		}
		if got, err := s.Read(name); err != nil || !reflect.DeepEqual(got, c) {
			t.Errorf("%s: %+v, %v; want %+v", name, got, err, c)
		}
		if file, err := os.Stat(s.Path(name)); err != nil || file.Mode().Perm() != 0o600 {
			t.Errorf("%s: %v, %v", name, file.Mode(), err)
		}
	}
	if names, err := s.Names(); err != nil || strings.Join(names, " ") != "local s.2-eu v6" {
		t.Errorf("%v, %v", names, err)
	}
	if err := s.Write("../up", Context{}); err == nil {
		t.Error("a name led out of the directory")
	}
}

func TestHandEditedContextsAreAccepted(t *testing.T) {
	s := contextsForTest(t)
	want := Context{Endpoints: []string{"10.0.0.1:7101", "10.0.0.2:7101"}, CA: filepath.Join(filepath.Dir(s.Path("")), "ca.pem")}
	const text = "# staging\r\nendpoints:\r\n  - 10.0.0.1:7101\r\n  - 10.0.0.2:7101\r\nca: ca.pem\r\n"
	utf16 := "\xff\xfe"
	for _, c := range text {
		utf16 += string([]byte{byte(c), 0})
	}
	for what, saved := range map[string]string{
		"CRLF": text, "a byte-order mark": "\ufeff" + text, "UTF-16": utf16,
		"a list on one line": "endpoints: 10.0.0.1:7101, 10.0.0.2:7101,\nca: ca.pem",
	} {
		writeContext(t, s, "staging", saved)
		if got, err := s.Read("staging"); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%s: %+v, %v", what, got, err)
		}
	}
	if err := os.WriteFile(s.defaultPath(), []byte("\ufeffstaging\r\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if got, err := s.Default(); got != "staging" || err != nil {
		t.Errorf("the default: %q, %v", got, err)
	}
}

func TestInvalidContextsAreExplained(t *testing.T) {
	s := contextsForTest(t)
	reads := func(name, want string) {
		t.Helper()
		if _, err := s.Read(name); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %q", name, err, want)
		}
	}
	reads("staging", "decree context put NAME")
	writeContext(t, s, "staging", "endpoints: a:1\n")
	reads("stagin", `unknown context "stagin"; did you mean staging?`)
	reads("other", "available contexts: staging")
	reads("../contexts/staging", "unknown context")
	for text, want := range map[string]string{
		"endpoint: a:1\n":                "bad.yaml:1: endpoint: unknown setting; did you mean endpoints?",
		"ca: x\nendpoints: ftp://a:1/\n": `bad.yaml:2: endpoints: "ftp://a:1/": expected the nodes' addresses`,
		"ca: x\n":                        "endpoints is required",
		"endpoints: a:1\ntoken: abc\n":   "bad.yaml:2: token: unknown setting; did you mean token_file?",
	} {
		writeContext(t, s, "bad", text)
		reads("bad", want)
	}
	if err := os.Chmod(s.Path("staging"), 0o602); err != nil {
		t.Fatal(err)
	}
	reads("staging", "chmod o-w "+s.Path("staging"))
}

func TestContextReportsWorldReadableSecrets(t *testing.T) {
	dir := t.TempDir()
	c := Context{Key: filepath.Join(dir, "key"), TokenFile: filepath.Join(dir, "token"), CA: filepath.Join(dir, "ca")}
	for file, mode := range map[string]os.FileMode{c.Key: 0o600, c.TokenFile: 0o644, c.CA: 0o644} {
		if err := errors.Join(os.WriteFile(file, nil, 0o600), os.Chmod(file, mode)); err != nil {
			t.Fatal(err)
		}
	}
	if got := c.Exposed(); !reflect.DeepEqual(got, []string{c.TokenFile}) {
		t.Errorf("%v", got)
	}
}

func TestDeletingAContextClearsTheDefault(t *testing.T) {
	s := contextsForTest(t)
	writeContext(t, s, "staging", "endpoints: a:1\n")
	if err := errors.Join(s.Use("staging"), s.Delete("staging")); err != nil {
		t.Fatal(err)
	}
	if got, err := s.Default(); got != "" || err != nil {
		t.Errorf("%q, %v", got, err)
	}
	if err := s.Use("staging"); !errors.Is(err, ErrNoContext) {
		t.Error(err)
	}
	if err := s.Delete("staging"); !errors.Is(err, ErrNoContext) {
		t.Error(err)
	}
}
