package config

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/pflag"
	"go.yaml.in/yaml/v3"

	"github.com/decree-tx/decree/participants/input"
)

const (
	envPrefix = "DECREE_"
	fileFlag  = "config"
	fileEnv   = envPrefix + "CONFIG"
	// testPrefix marks the variables of test suites, which the servers that they start inherit.
	testPrefix = envPrefix + "TEST_"
)

// Register adds a flag for each setting, and --config for the YAML file. The flags take any
// text. Load checks it, so that a mistake in one flag does not hide others.
func Register(flags *pflag.FlagSet) {
	flags.String(fileFlag, "", "read settings from this YAML `file` (env "+fileEnv+")")
	defaults := Default()
	for _, s := range defaults.settings() {
		flag := flags.VarPF(&rawFlag{text: s.value.show(), kind: s.value.kind}, s.name, "", s.usage)
		if s.value.kind == "bool" {
			flag.NoOptDefVal = "true"
		}
	}
}

// rawFlag is a flag whose text Load checks.
type rawFlag struct{ text, kind string }

func (f *rawFlag) String() string     { return f.text }
func (f *rawFlag) Type() string       { return f.kind }
func (f *rawFlag) Set(s string) error { f.text = s; return nil }

// Reads reports whether a flag is one that Load checks.
func Reads(f *pflag.Flag) bool {
	_, raw := f.Value.(*rawFlag)
	return raw
}

// Load reads the flags that Register added, the environment (in os.Environ format), and the file
// that they name. The error lists all parsing and validation problems. An unknown DECREE_ variable
// is an error unless it is in ignored or starts with DECREE_TEST_.
func Load(flags *pflag.FlagSet, environ, ignored []string) (Server, error) {
	c, _, problems := Explain(flags, environ, ignored)
	errs := make([]error, len(problems))
	for i, p := range problems {
		errs[i] = p
	}
	return c, errors.Join(errs...)
}

func filePath(flags *pflag.FlagSet, env map[string]string) string {
	if flag := flags.Lookup(fileFlag); flag != nil && flag.Changed {
		return flag.Value.String()
	}
	return env[fileEnv]
}

func decreeVariables(environ []string) map[string]string {
	env := map[string]string{}
	for _, pair := range environ {
		if name, value, ok := strings.Cut(pair, "="); ok && strings.HasPrefix(name, envPrefix) {
			env[name] = value
		}
	}
	return env
}

func (r *reading) fromFlags(flags *pflag.FlagSet) {
	for _, s := range r.settings {
		if flag := flags.Lookup(s.name); flag != nil && flag.Changed {
			r.set(s, flag.Value.String(), origin{FromFlag, "--" + s.name, s.name})
		}
	}
}

func (r *reading) fromEnv(env map[string]string, ignored []string) {
	known := append([]string{fileEnv}, ignored...)
	for _, s := range r.settings {
		known = append(known, s.env())
		if text, set := env[s.env()]; set {
			r.set(s, text, origin{FromEnv, s.env(), s.name})
		}
	}
	for _, name := range slices.Sorted(maps.Keys(env)) {
		if !slices.Contains(known, name) && !strings.HasPrefix(name, testPrefix) {
			r.complain(origin{place: name}, unknownSetting(name, known))
		}
	}
}

func (r *reading) fromFile(path string) {
	path, err := Path(path)
	if err != nil {
		r.complain(origin{place: fileEnv}, err)
		return
	}
	root, err := readYAML(path)
	var m *input.Mistake
	if errors.As(err, &m) && m.Line > 0 {
		r.complain(origin{place: fmt.Sprintf("%s:%d", path, m.Line)}, errors.New(m.Text))
		return
	}
	if err != nil {
		r.complain(origin{place: path}, err)
		return
	}
	if root == nil {
		return
	}
	seen := map[string]int{}
	for pair := range slices.Chunk(root.Content, 2) {
		key, node := pair[0], pair[1]
		at := origin{FromFile, fmt.Sprintf("%s:%d", path, key.Line), key.Value}
		if line, twice := seen[key.Value]; twice {
			r.complain(at, fmt.Errorf("already set on line %d", line))
			continue
		}
		seen[key.Value] = key.Line
		r.setFromYAML(node, at)
	}
}

// setFromYAML applies one key of the file.
func (r *reading) setFromYAML(node *yaml.Node, at origin) {
	var known []string
	for _, s := range r.settings {
		if s.key() != at.name {
			known = append(known, s.key())
			continue
		}
		text, err := nodeText(node)
		if err != nil {
			r.complain(at, err)
			return
		}
		r.set(s, text, at)
		return
	}
	r.complain(at, unknownSetting(at.name, known))
}
