package cli

import (
	"cmp"
	"fmt"
	"io"
	"os"

	"golang.org/x/term"
)

// colouring says when results are coloured.
type colouring string

const (
	colourAuto   colouring = "auto" // on a terminal, unless NO_COLOR says not to
	colourAlways colouring = "always"
	colourNever  colouring = "never"
)

var colourings = []string{string(colourAuto), string(colourAlways), string(colourNever)}

func (c *colouring) String() string     { return string(cmp.Or(*c, colourAuto)) }
func (c *colouring) Type() string       { return "when" }
func (c *colouring) Set(s string) error { *c = colouring(s); return nil }

// on reports whether output to w is coloured. NO_COLOR follows https://no-color.org: set to
// anything, it turns colour off, unless a flag turns it on.
func (c colouring) on(w io.Writer) bool {
	switch c {
	case colourAlways:
		return true
	case colourNever:
		return false
	default:
		return os.Getenv("NO_COLOR") == "" && os.Getenv("TERM") != "dumb" && IsTerminal(w)
	}
}

// check refuses an unknown value.
func (c colouring) check() error {
	switch c {
	case "", colourAuto, colourAlways, colourNever:
		return nil
	default:
		return fmt.Errorf("--color %q: must be auto, always or never", string(c))
	}
}

// IsTerminal reports whether w is a terminal.
func IsTerminal(w io.Writer) bool {
	f, isFile := w.(*os.File)
	return isFile && term.IsTerminal(int(f.Fd())) // a file descriptor is small
}

// Colour is a colour from the terminal's own palette, so that it suits both dark and light
// backgrounds. The zero value leaves text unchanged.
type Colour string

// The colours and text styles that output uses.
const (
	Plain  Colour = ""
	Bold   Colour = "1"
	Faint  Colour = "2"
	Red    Colour = "31"
	Green  Colour = "32"
	Yellow Colour = "33"
)

func (t Colour) paint(s string) string {
	if t == Plain || s == "" {
		return s
	}
	return "\x1b[" + string(t) + "m" + s + "\x1b[0m"
}

// valueColours maps known values to their colours, by column or field. Other text is not coloured.
var valueColours = map[string]map[string]Colour{
	"state":     {"committed": Green, "aborted": Faint, "active": Yellow, "preparing": Yellow, "committing": Yellow, "aborting": Yellow},
	"outcome":   {"committed": Green, "aborted": Faint, "undecided": Yellow},
	"role":      {"leader": Green, "catching up": Yellow, "not a member": Red},
	"receipt":   {"heuristic-commit": Red, "heuristic-abort": Red, "heuristic-hazard": Red},
	"reachable": {"yes": Green, "no": Red},
	"result":    {"ok": Green, "warn": Yellow, "fail": Red, "skip": Faint},
}

// warnings are columns and fields that are empty unless something is wrong.
var warnings = map[string]bool{"error": true, "last error": true, "damage": true}

// ColourOf returns the colour of a value in the column or field with the given lower-case name.
func ColourOf(column, cell string) Colour {
	if warnings[column] && cell != "" {
		return Red
	}
	return valueColours[column][cell]
}
