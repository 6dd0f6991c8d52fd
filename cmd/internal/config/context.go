package config

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/google/renameio/v2"

	"github.com/decree-tx/decree/participants/input"
)

// Context is a named connection: a cluster's addresses and the caller's credentials. It holds the
// paths of secret files, never the secrets themselves.
type Context struct {
	Endpoints                []string // as in client.Config
	CA, Cert, Key, TokenFile string   // files
}

func (c *Context) settings() []setting {
	return []setting{
		{name: "endpoints", value: field(&c.Endpoints, "addresses", parseEndpoints, joinEndpoints)},
		{name: "ca", value: path(&c.CA)},
		{name: "cert", value: path(&c.Cert)},
		{name: "key", value: path(&c.Key)},
		{name: "token-file", value: path(&c.TokenFile)},
	}
}

func joinEndpoints(all []string) string { return strings.Join(all, ",") }

func parseEndpoints(s string) (all []string, err error) {
	for one := range strings.SplitSeq(s, ",") {
		one = strings.TrimSpace(one)
		if one == "" {
			continue // a trailing comma
		}
		if _, err := splitAddress(one); err != nil && !endpointURL.MatchString(one) {
			return nil, errWantEndpoints
		}
		all = append(all, one)
	}
	if len(all) == 0 {
		return nil, errWantEndpoints
	}
	return all, nil
}

// endpointURL matches the start of a URL. The client checks the rest.
var endpointURL = regexp.MustCompile(`(?i)^https?://`)

var errWantEndpoints = errors.New("expected the nodes' addresses, such as 10.0.0.1:7101,10.0.0.2:7101")

// Contexts stores one user's contexts. Each is in contexts/NAME.yaml, and the file "context" holds
// the name of the default.
type Contexts struct{ dir string }

// OpenContexts returns the store under XDG_CONFIG_HOME or ~/.config. The directory need not exist.
func OpenContexts() (Contexts, error) {
	base := os.Getenv("XDG_CONFIG_HOME")
	if !filepath.IsAbs(base) { // The XDG specification says to ignore a relative path.
		home, err := os.UserHomeDir()
		if err != nil {
			return Contexts{}, errors.New("cannot find the contexts file because HOME is not set")
		}
		base = filepath.Join(home, ".config")
	}
	return Contexts{filepath.Join(base, "decree")}, nil
}

const contextSuffix = ".yaml"

// Path returns the path of a context's file.
func (s Contexts) Path(name string) string {
	return filepath.Join(s.dir, "contexts", name+contextSuffix)
}

func (s Contexts) defaultPath() string { return filepath.Join(s.dir, "context") }

// contextName restricts context names to portable file names.
var contextName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$`)

// ErrNoContext means that no context has the given name.
var ErrNoContext = errors.New("unknown context")

// Names returns the sorted names of all contexts.
func (s Contexts) Names() (names []string, err error) {
	entries, err := os.ReadDir(filepath.Dir(s.Path("")))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	for _, e := range entries {
		if name, ok := strings.CutSuffix(e.Name(), contextSuffix); ok && contextName.MatchString(name) {
			names = append(names, name)
		}
	}
	return names, nil
}

// Read returns a context with its paths resolved. The error either wraps ErrNoContext or lists
// every problem with its line number.
func (s Contexts) Read(name string) (Context, error) {
	var c Context
	file := s.Path(name)
	found, err := os.Stat(file)
	if errors.Is(err, fs.ErrNotExist) || !contextName.MatchString(name) {
		return c, s.missing(name)
	}
	if err != nil {
		return c, err
	}
	if found.Mode()&othersWrite != 0 {
		return c, fmt.Errorf("%s is world-writable, so any user could redirect your commands; run chmod o-w %s", file, file)
	}
	r := &reading{settings: c.settings(), origins: map[string]origin{}}
	r.fromFile(file)
	if len(c.Endpoints) == 0 && len(r.problems) == 0 {
		r.complain(origin{place: file}, errors.New("endpoints is required: list the nodes' addresses as host:port"))
	}
	var errs []error
	for _, p := range r.problems {
		errs = append(errs, p)
	}
	for _, f := range c.files() {
		if *f != "" && !filepath.IsAbs(*f) {
			*f = filepath.Join(filepath.Dir(file), *f)
		}
	}
	return c, errors.Join(errs...)
}

func (c *Context) files() []*string { return []*string{&c.CA, &c.Cert, &c.Key, &c.TokenFile} }

const (
	othersWrite fs.FileMode = 0o002
	othersRead  fs.FileMode = 0o004
)

// Exposed returns the context's secret files that are world-readable.
func (c Context) Exposed() (files []string) {
	for _, f := range []string{c.Key, c.TokenFile} {
		if found, err := os.Stat(f); err == nil && found.Mode()&othersRead != 0 {
			files = append(files, f)
		}
	}
	return files
}

func (s Contexts) missing(name string) error {
	known, _ := s.Names() // The names only improve the error message.
	switch near := input.Near(name, known); {
	case near != "":
		return fmt.Errorf("%w %q; did you mean %s?", ErrNoContext, name, near)
	case len(known) > 0:
		return fmt.Errorf("%w %q; available contexts: %s", ErrNoContext, name, strings.Join(known, ", "))
	default:
		return fmt.Errorf("%w %q; create one with decree context put NAME --endpoints HOST:PORT", ErrNoContext, name)
	}
}

// Write creates a context or replaces it atomically.
func (s Contexts) Write(name string, c Context) error {
	if !contextName.MatchString(name) {
		return fmt.Errorf("invalid context name %q: use letters, digits, dots and dashes, and start with a letter or digit", name)
	}
	var b strings.Builder
	for _, setting := range c.settings() {
		if text := setting.value.show(); text != "" {
			fmt.Fprintf(&b, "%s: %s\n", setting.key(), yamlText(text))
		}
	}
	return s.replace(s.Path(name), b.String())
}

// plainYAML matches strings that need no quotes in YAML.
var plainYAML = regexp.MustCompile(`^[A-Za-z0-9/][A-Za-z0-9_./,:@+-]*$`)

// yamlText quotes s if necessary. It uses JSON quoting, which YAML accepts.
func yamlText(s string) string {
	if plainYAML.MatchString(s) {
		return s
	}
	quoted, _ := json.Marshal(s) // Encoding a string cannot fail.
	return string(quoted)
}

// replace writes a file atomically.
func (s Contexts) replace(file, text string) error {
	if err := os.MkdirAll(filepath.Dir(file), 0o700); err != nil {
		return err
	}
	// Unlike renameio.WriteFile, this does not copy the permissions of the old file, which others may be able to read.
	fresh, err := renameio.NewPendingFile(file, renameio.WithTempDir(filepath.Dir(file)))
	if err != nil {
		return err
	}
	defer fresh.Cleanup()
	if _, err := fresh.WriteString(text); err != nil {
		return err
	}
	return fresh.CloseAtomicallyReplace()
}

// Delete removes a context. If it was the default, the default is cleared.
func (s Contexts) Delete(name string) error {
	known, err := s.Names()
	if err != nil {
		return err
	}
	if !slices.Contains(known, name) {
		return s.missing(name)
	}
	if chosen, _ := s.Default(); chosen == name {
		if err := s.Use(""); err != nil {
			return err
		}
	}
	return os.Remove(s.Path(name))
}

// Default returns the name of the default context. It returns "" if none is set or the file is
// unreadable, as under sudo with another user's HOME.
func (s Contexts) Default() (string, error) {
	content, err := os.ReadFile(s.defaultPath())
	if err != nil {
		return "", nil
	}
	text, err := input.Text(content)
	return strings.TrimSpace(string(text)), err
}

// Use sets the default context. An empty name clears it.
func (s Contexts) Use(name string) error {
	if name == "" {
		if err := os.Remove(s.defaultPath()); !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		return nil
	}
	if _, err := s.Read(name); err != nil {
		return err
	}
	return s.replace(s.defaultPath(), name+"\n")
}
