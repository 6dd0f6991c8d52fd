// Package logs creates a logger whose levels can be changed at run time, both for the root and for
// each named sub-logger.
//
// The names form a tree, in which a logger without its own level inherits that of its parent.
// Callers are responsible for authorizing changes.
package logs

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/go-hclog"
)

// root is the name of the root logger.
const root = "decree"

// Levels holds the levels of a process's loggers. Its methods may be called concurrently.
type Levels struct {
	mu    sync.Mutex
	parts map[string]*part // by name; guarded by mu; bounded by the names in the code
}

// part holds the level of one named logger.
type part struct {
	level atomic.Int32 // the effective level
	own   hclog.Level  // NoLevel if inherited; guarded by Levels.mu
}

// New returns a logger that writes JSON lines or text to w, and the handle for its levels.
func New(w io.Writer, level hclog.Level, json bool) (hclog.Logger, *Levels) {
	ls := &Levels{parts: map[string]*part{}}
	p := &part{own: level}
	p.level.Store(int32(level))
	ls.parts[root] = p
	// The wrapper filters by level, so the inner logger accepts everything.
	inner := hclog.New(&hclog.LoggerOptions{Name: root, Level: hclog.Trace, Output: w, JSONFormat: json})
	return &logger{Logger: inner, levels: ls, part: p}, ls
}

// Level is the level of one named logger.
type Level struct {
	Logger string `json:"logger"`
	Level  string `json:"level"`
	Own    bool   `json:"own"` // false if inherited
}

// All returns the effective levels, sorted by logger name.
func (ls *Levels) All() []Level {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	all := make([]Level, 0, len(ls.parts))
	for name, p := range ls.parts {
		all = append(all, Level{Logger: name, Level: p.current().String(), Own: p.own != hclog.NoLevel})
	}
	slices.SortFunc(all, func(a, b Level) int { return strings.Compare(a.Logger, b.Logger) })
	return all
}

// inherit selects the parent logger's level.
const inherit = "inherit"

// Set changes the level of a logger, or of the root if name is empty. The level is trace, debug,
// info, warn, error, off or inherit. The name may omit the "decree." prefix.
func (ls *Levels) Set(name, level string) error {
	l := hclog.LevelFromString(level)
	level = strings.ToLower(strings.TrimSpace(level))
	if l == hclog.NoLevel && level != inherit {
		return fmt.Errorf("invalid level %q: expected trace, debug, info, warn, error, off or inherit", level)
	}
	if name = fullName(name); name == root && level == inherit {
		return fmt.Errorf("%s has no parent logger to inherit from: specify a level", root)
	}
	ls.mu.Lock()
	defer ls.mu.Unlock()
	p, ok := ls.parts[name]
	if !ok {
		return fmt.Errorf("unknown logger %q; available loggers: %s", name, strings.Join(ls.names(), ", "))
	}
	p.own = l
	ls.settle()
	return nil
}

func fullName(name string) string {
	switch {
	case name == "", name == root:
		return root
	case strings.HasPrefix(name, root+"."):
		return name
	default:
		return root + "." + name
	}
}

// names returns the sorted logger names. The caller must hold mu.
func (ls *Levels) names() []string {
	var names []string
	for name := range ls.parts {
		names = append(names, name)
	}
	slices.Sort(names)
	return names
}

// settle recomputes every logger's effective level. The caller must hold mu.
func (ls *Levels) settle() {
	for _, name := range ls.names() { // Parents come first.
		p := ls.parts[name]
		p.level.Store(int32(ls.effectiveLevel(name, p)))
	}
}

// effectiveLevel returns a logger's own level, or that of the nearest ancestor that has one. The caller
// must hold mu.
func (ls *Levels) effectiveLevel(name string, p *part) hclog.Level {
	for p.own == hclog.NoLevel {
		name = name[:strings.LastIndexByte(name, '.')]
		if above, ok := ls.parts[name]; ok {
			p = above
		}
	}
	return p.own
}

// find returns the entry for a name, creating it on first use.
func (ls *Levels) find(name string) *part {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	p, ok := ls.parts[name]
	if !ok {
		p = &part{own: hclog.NoLevel}
		ls.parts[name] = p
		p.level.Store(int32(ls.effectiveLevel(name, p)))
	}
	return p
}

func (p *part) current() hclog.Level { return hclog.Level(p.level.Load()) }

// logger is an hclog.Logger that filters by the level for its name.
type logger struct {
	hclog.Logger // lets everything through
	levels       *Levels
	part         *part
}

var _ hclog.Logger = (*logger)(nil)

func (l *logger) passes(level hclog.Level) bool { return level >= l.part.current() }

// Log implements hclog.Logger, as the methods after it do.
func (l *logger) Log(level hclog.Level, msg string, args ...any) {
	if l.passes(level) {
		l.Logger.Log(level, msg, args...)
	}
}

func (l *logger) Trace(msg string, args ...any) { l.Log(hclog.Trace, msg, args...) }
func (l *logger) Debug(msg string, args ...any) { l.Log(hclog.Debug, msg, args...) }
func (l *logger) Info(msg string, args ...any)  { l.Log(hclog.Info, msg, args...) }
func (l *logger) Warn(msg string, args ...any)  { l.Log(hclog.Warn, msg, args...) }
func (l *logger) Error(msg string, args ...any) { l.Log(hclog.Error, msg, args...) }

func (l *logger) IsTrace() bool { return l.passes(hclog.Trace) }
func (l *logger) IsDebug() bool { return l.passes(hclog.Debug) }
func (l *logger) IsInfo() bool  { return l.passes(hclog.Info) }
func (l *logger) IsWarn() bool  { return l.passes(hclog.Warn) }
func (l *logger) IsError() bool { return l.passes(hclog.Error) }

func (l *logger) With(args ...any) hclog.Logger {
	return &logger{l.Logger.With(args...), l.levels, l.part}
}

func (l *logger) Named(name string) hclog.Logger {
	inner := l.Logger.Named(name)
	return &logger{inner, l.levels, l.levels.find(inner.Name())}
}

func (l *logger) ResetNamed(name string) hclog.Logger {
	inner := l.Logger.ResetNamed(fullName(name))
	return &logger{inner, l.levels, l.levels.find(inner.Name())}
}

func (l *logger) GetLevel() hclog.Level { return l.part.current() }

func (l *logger) SetLevel(level hclog.Level) {
	l.levels.mu.Lock()
	defer l.levels.mu.Unlock()
	l.part.own = level
	l.levels.settle()
}
