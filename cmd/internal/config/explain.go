package config

import (
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"github.com/decree-tx/decree/participants/input"
)

// Source names where a value comes from.
type Source string

// The sources, in descending order of precedence.
const (
	FromFlag    Source = "flag"
	FromEnv     Source = "env"
	FromFile    Source = "file"
	FromDefault Source = "default"
)

// Setting describes the effective value of one setting, for display.
type Setting struct {
	Name   string `json:"name"`  // as a flag
	Value  string `json:"value"` // without the password of a URL
	Source Source `json:"source"`
	// Place is the flag, the variable, or the file and the line; empty for a default.
	Place string `json:"place,omitempty"`
}

// Problem is one mistake in a configuration.
type Problem struct {
	// Setting is the setting's name as its source spells it. It is empty if the problem is not
	// specific to one setting.
	Setting string `json:"setting,omitempty"`
	// Place is the flag, variable, file or line with the problem. It is empty for an unset setting.
	Place string `json:"place,omitempty"`
	Text  string `json:"problem"`
}

func (p *Problem) Error() string {
	parts := []string{p.Place, p.Setting, p.Text}
	if strings.HasPrefix(p.Place, "--") || strings.HasPrefix(p.Place, envPrefix) {
		parts[1] = "" // The place already names the setting.
	}
	return strings.Join(slices.DeleteFunc(parts, func(s string) bool { return s == "" }), ": ")
}

// origin is where a setting was set.
type origin struct {
	source Source
	place  string
	name   string // as it is spelt there
}

// reading holds a configuration while it is being loaded.
type reading struct {
	config   Server
	settings []setting // of config
	origins  map[string]origin
	problems []*Problem
	rejected []string // the settings whose values could not be read
}

// Explain is like Load, but also returns the source of each value, and returns the problems as a
// list. A validation error refers to the place that set the value. Passwords in URLs are redacted.
func Explain(flags *pflag.FlagSet, environ, ignored []string) (Server, []Setting, []*Problem) {
	r := &reading{config: Default(), origins: map[string]origin{}}
	r.settings = r.config.settings()
	env := decreeVariables(environ)
	if path := filePath(flags, env); path != "" {
		r.fromFile(path)
	}
	r.fromEnv(env, ignored)
	r.fromFlags(flags)
	r.validate()
	return r.config, r.explain(), r.problems
}

// CheckFile validates a file in isolation. It does not report missing settings, which flags or
// variables may supply.
func CheckFile(path string) (Server, []*Problem) {
	flags := pflag.NewFlagSet("", pflag.ContinueOnError)
	Register(flags)
	if err := flags.Set(fileFlag, path); err != nil {
		return Server{}, []*Problem{{Text: err.Error()}}
	}
	c, _, problems := Explain(flags, nil, nil)
	return c, slices.DeleteFunc(problems, func(p *Problem) bool { return p.Place == "" })
}

func (r *reading) complain(at origin, err error) {
	r.problems = append(r.problems, &Problem{Setting: at.name, Place: at.place, Text: err.Error()})
}

// set assigns a value to a setting and records its origin.
func (r *reading) set(s setting, text string, at origin) {
	if err := s.value.set(text); err != nil {
		r.complain(at, err)
		r.rejected = append(r.rejected, s.name)
		return
	}
	r.origins[s.name] = at
}

// validate runs Validate and adds the setting's origin to each problem.
func (r *reading) validate() {
	for _, err := range flatten(r.config.Validate()) {
		var p *Problem
		if !errors.As(err, &p) {
			p = &Problem{Text: err.Error()}
		}
		if at, set := r.origins[p.Setting]; set {
			p = &Problem{Setting: at.name, Place: at.place, Text: p.Text}
		} else if slices.Contains(r.rejected, p.Setting) {
			continue // The setting is not missing: its value was already reported.
		}
		r.problems = append(r.problems, p)
	}
}

// flatten returns the errors that errors.Join joined.
func flatten(err error) []error {
	if err == nil {
		return nil
	}
	joined, ok := err.(interface{ Unwrap() []error })
	if !ok {
		return []error{err}
	}
	var all []error
	for _, e := range joined.Unwrap() {
		all = append(all, flatten(e)...)
	}
	return all
}

func (r *reading) explain() []Setting {
	var all []Setting
	derived := map[string]string{"raft-advertise": r.config.AdvertisedRaft(), "grpc-advertise": r.config.AdvertisedGRPC()}
	for _, s := range r.settings {
		shown := Setting{Name: s.name, Value: s.value.show(), Source: FromDefault}
		if shown.Value == "" {
			shown.Value = derived[s.name]
		}

		shown.Value = withoutPassword(shown.Value)
		if at, set := r.origins[s.name]; set {
			shown.Source, shown.Place = at.source, at.place
		}
		all = append(all, shown)
	}
	return all
}

// withoutPassword hides the password in a URL.
func withoutPassword(value string) string {
	if !strings.Contains(value, "://") {
		return value
	}
	u, err := url.Parse(value)
	if err != nil || u.User == nil {
		return value
	}
	return u.Redacted()
}

// unknownSetting is the error for an unknown name, with a guess at what was meant.
func unknownSetting(name string, known []string) error {
	if near := input.Near(name, known); near != "" {
		return fmt.Errorf("unknown setting; did you mean %s?", near)
	}
	return errors.New("unknown setting")
}
