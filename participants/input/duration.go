package input

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"regexp"
	"strings"
	"time"
)

// unit is a multiple of a unit that package time knows.
type unit struct {
	name  string
	times time.Duration
}

// units maps singular unit names to their values. A day is always 24 hours.
var units = map[string]unit{
	"ns": {"ns", 1}, "us": {"us", 1}, "µs": {"us", 1}, "μs": {"us", 1}, "ms": {"ms", 1}, "millisecond": {"ms", 1},
	"s": {"s", 1}, "sec": {"s", 1}, "second": {"s", 1}, "m": {"m", 1}, "min": {"m", 1}, "minute": {"m", 1},
	"h": {"h", 1}, "hr": {"h", 1}, "hour": {"h", 1}, "d": {"h", 24}, "day": {"h", 24}, "w": {"h", 7 * 24}, "week": {"h", 7 * 24},
}

// part is a number and its unit, such as 1.5 h.
var part = regexp.MustCompile(`^([0-9]{1,20}(?:\.[0-9]{1,20})?)\s*([A-Za-zµμ]{1,12})\s*`)

// ParseDuration is like time.ParseDuration, but also accepts spaces, days, weeks and spelled-out
// units, as in "5 s", "7d" and "2 hours".
func ParseDuration(s string) (time.Duration, error) {
	if d, err := time.ParseDuration(s); err == nil {
		return d, nil
	}
	rest, negative := strings.CutPrefix(strings.TrimSpace(s), "-")
	var sum time.Duration
	for begin := true; begin || rest != ""; begin = false {
		found := part.FindStringSubmatch(rest)
		if found == nil {
			return 0, wantDuration(s)
		}
		d, ok := parseUnit(found[1], found[2])
		if !ok || d > math.MaxInt64-sum {
			return 0, wantDuration(s)
		}
		sum, rest = sum+d, rest[len(found[0]):]
	}
	if negative {
		sum = -sum
	}
	return sum, nil
}

// parseUnit parses a number with its unit. It returns false if the unit is unknown or the result
// overflows a time.Duration.
func parseUnit(number, name string) (time.Duration, bool) {
	if name == "M" {
		return 0, false // This could mean minutes or months.
	}
	name = strings.ToLower(name)
	u, ok := units[name]
	if !ok {
		u, ok = units[strings.TrimSuffix(name, "s")]
	}
	d, err := time.ParseDuration(number + u.name)
	return d * u.times, ok && err == nil && d <= math.MaxInt64/u.times
}

var bareNumber = regexp.MustCompile(`^[0-9]{1,9}$`)

// wantDuration is an error that shows the right form, with the given number if there is one.
func wantDuration(s string) error {
	if s = strings.TrimSpace(s); bareNumber.MatchString(s) {
		return fmt.Errorf("want a duration with its unit, such as %ss", s)
	}
	return errors.New("want a duration, such as 500ms, 15s, 1h30m or 7d")
}

// Duration is a time.Duration that is encoded in JSON as a string, such as "2s".
type Duration time.Duration

// UnmarshalJSON implements json.Unmarshaler.
func (d *Duration) UnmarshalJSON(value []byte) error {
	if bytes.Equal(value, []byte("null")) {
		return nil
	}
	var s string
	if json.Unmarshal(value, &s) != nil {
		return fmt.Errorf(`want a duration, such as "%ss"`, shownNumber(value))
	}
	return d.UnmarshalText([]byte(s))
}

// shownNumber returns the number to use as the example in an error message.
func shownNumber(value []byte) string {
	if bareNumber.Match(value) {
		return string(value)
	}
	return "5"
}

// UnmarshalText implements encoding.TextUnmarshaler.
func (d *Duration) UnmarshalText(text []byte) error {
	v, err := ParseDuration(string(text))
	if err != nil {
		return fmt.Errorf("%.40q: %w", text, err)
	}
	*d = Duration(v)
	return nil
}

// MarshalJSON implements json.Marshaler.
func (d Duration) MarshalJSON() ([]byte, error) { return json.Marshal(time.Duration(d).String()) }

// MarshalText implements encoding.TextMarshaler.
func (d Duration) MarshalText() ([]byte, error) { return []byte(time.Duration(d).String()), nil }
