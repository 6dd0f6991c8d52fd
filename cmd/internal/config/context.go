package config

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/decree-tx/decree/participants/input"
)

// Context is a connection that has a name: where a cluster is, and by what it knows the caller.
// It holds no secret, only the files that do.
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

// Contexts are those of one person: a YAML file for each, contexts/NAME.yaml, and the name of
// the default in the file context.
type Contexts struct{ dir string }

// OpenContexts finds them below XDG_CONFIG_HOME, or else ~/.config. Nothing need be there.
func OpenContexts() (Contexts, error) {
	base := os.Getenv("XDG_CONFIG_HOME")
	if !filepath.IsAbs(base) { // the specification has such a one ignored
		home, err := os.UserHomeDir()
		if err != nil {
			return Contexts{}, errors.New("cannot find the contexts file because HOME is not set")
		}
		base = filepath.Join(home, ".config")
	}
	return Contexts{filepath.Join(base, "decree")}, nil
}

const contextSuffix = ".yaml"

// Path is the file of a context.
func (s Contexts) Path(name string) string {
	return filepath.Join(s.dir, "contexts", name+contextSuffix)
}

func (s Contexts) defaultPath() string { return filepath.Join(s.dir, "context") }

// contextName makes a file of that name in every system.
var contextName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$`)

// ErrNoContext is wrapped where a name has no context.
var ErrNoContext = errors.New("unknown context")

// Names lists them, sorted.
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

// Read returns a context with whole paths. The error wraps ErrNoContext, or has every mistake
// with its line.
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

// Exposed are the files that say who the caller is, and that everybody on the machine may read.
func (c Context) Exposed() (files []string) {
	for _, f := range []string{c.Key, c.TokenFile} {
		if found, err := os.Stat(f); err == nil && found.Mode()&othersRead != 0 {
			files = append(files, f)
		}
	}
	return files
}

func (s Contexts) missing(name string) error {
	known, _ := s.Names() // it is missing either way
	switch near := input.Near(name, known); {
	case near != "":
		return fmt.Errorf("%w %q; did you mean %s?", ErrNoContext, name, near)
	case len(known) > 0:
		return fmt.Errorf("%w %q; available contexts: %s", ErrNoContext, name, strings.Join(known, ", "))
	default:
		return fmt.Errorf("%w %q; create one with decree context put NAME --endpoints HOST:PORT", ErrNoContext, name)
	}
}

// Write makes a context, or replaces it at once.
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

// plainYAML needs no quotes.
var plainYAML = regexp.MustCompile(`^[A-Za-z0-9/][A-Za-z0-9_./,:@+-]*$`)

// yamlText quotes what is not plain, as JSON does: YAML reads that.
func yamlText(s string) string {
	if plainYAML.MatchString(s) {
		return s
	}
	quoted, _ := json.Marshal(s) // a string always can
	return string(quoted)
}

// replace leaves the old file or the new one, whatever happens.
func (s Contexts) replace(file, text string) error {
	if err := os.MkdirAll(filepath.Dir(file), 0o700); err != nil {
		return err
	}
	fresh, err := os.CreateTemp(filepath.Dir(file), ".new-*") // which only its owner may read
	if err != nil {
		return err
	}
	_, err = fresh.WriteString(text)
	err = cmp.Or(err, fresh.Close())
	if err == nil {
		err = os.Rename(fresh.Name(), file)
	}
	if err != nil {
		return errors.Join(err, os.Remove(fresh.Name()))
	}
	return nil
}

// Delete removes a context, which is then no default either.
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

// Default is the name that was chosen; empty where none is, or none that this user may read, as
// under sudo with another's HOME.
func (s Contexts) Default() (string, error) {
	content, err := os.ReadFile(s.defaultPath())
	if err != nil {
		return "", nil
	}
	text, err := input.Text(content)
	return strings.TrimSpace(string(text)), err
}

// Use chooses the default; none where the name is empty.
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
