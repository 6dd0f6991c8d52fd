//go:build unix

package operatortoken

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
)

// newAccount gives the test an empty home, temporary directory and data directory below the one that it returns.
func newAccount(t *testing.T) (top string) {
	top = t.TempDir()
	for name, dir := range map[string]string{"HOME": "home", "TMPDIR": "tmp", "DECREE_DATA_DIR": "data"} {
		must(t, os.Mkdir(filepath.Join(top, dir), 0o755))
		t.Setenv(name, filepath.Join(top, dir))
	}
	t.Setenv("XDG_CONFIG_HOME", "")
	return top
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestClientFindsTheTokenWhereverTheNodeCanWrite(t *testing.T) {
	temporary := fmt.Sprintf("tmp/decree-%d", os.Geteuid())
	for name, tt := range map[string]struct {
		home  string // relative; empty if HOME is not set
		setUp func(top string) error
		want  string
	}{
		"home":         {home: "home", want: "home/.config/decree"},
		"no HOME":      {want: temporary},
		"missing home": {home: "missing", want: temporary},
		"unusable home": {home: "home", want: temporary, setUp: func(top string) error {
			return os.WriteFile(top+"/home/.config", nil, 0o600)
		}},
		"linked home": {home: "link", want: "link/.config/decree", setUp: func(top string) error {
			return os.Symlink("home", top+"/link")
		}},
		"a link in the temporary directory": {want: "data", setUp: func(top string) error {
			return os.Symlink(top+"/home", top+"/"+temporary)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			top := newAccount(t)
			if t.Setenv("HOME", ""); tt.home != "" {
				t.Setenv("HOME", filepath.Join(top, tt.home))
			}
			if tt.setUp != nil {
				must(t, tt.setUp(top))
			}
			f, err := Open(filepath.Join(top, "data"))
			must(t, err)
			info, err := os.Stat(string(f))
			must(t, err)
			if want := filepath.Join(top, tt.want, fileName); string(f) != want || info.Mode() != 0o600 {
				t.Errorf("the token is in %s with mode %s, want %s", f, info.Mode(), want)
			}
			if token, err := f.Token(); err != nil || !slices.Contains(Find(), token) {
				t.Errorf("a client does not find the token: %v", err)
			}
		})
	}
}

func TestNodesThatStartTogetherShareOneToken(t *testing.T) {
	f := File(filepath.Join(t.TempDir(), fileName))
	tokens := make([]string, 8)
	var nodes sync.WaitGroup
	for i := range tokens {
		nodes.Go(func() { tokens[i], _ = f.Token() })
	}
	nodes.Wait()
	if tokens = slices.Compact(tokens); len(tokens) != 1 || tokens[0] == "" {
		t.Fatalf("the nodes have the tokens %q", tokens)
	}
	must(t, os.Remove(string(f)))
	if token, err := f.Token(); err != nil || token == tokens[0] {
		t.Errorf("deleting the file does not replace the token: %v", err)
	}
}

func TestExposedOrShortTokenIsRefused(t *testing.T) {
	for want, spoil := range map[string]func(path string) error{
		"other accounts may know": func(path string) error { return os.Chmod(path, 0o644) },
		"fewer than":              func(path string) error { return os.Truncate(path, 0) },
	} {
		data := filepath.Join(newAccount(t), "data")
		f, err := Open(data)
		must(t, err)
		must(t, spoil(string(f)))
		if _, err := Open(data); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}
