package cli

import (
	"regexp"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/timestamppb"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

// EnumName returns an enum value in lower case without its prefix: STATE_COMMITTED becomes
// "committed". It returns "" for the zero value.
func EnumName(e protoreflect.Enum) string {
	value := e.Descriptor().Values().ByNumber(e.Number())
	if e.Number() == 0 {
		return ""
	}
	if value == nil {
		return strconv.Itoa(int(e.Number())) // a value from a newer server
	}
	// Every value begins with the enum's name: ABORT_CODE_VOTE, of AbortCode.
	zero := string(e.Descriptor().Values().ByNumber(0).Name())
	prefix := strings.TrimSuffix(zero, "UNSPECIFIED")
	name := strings.TrimPrefix(string(value.Name()), prefix)
	return strings.ToLower(strings.ReplaceAll(name, "_", "-"))
}

// DamageText returns the label for a heuristic outcome, or "" for any other receipt.
func DamageText(r decreev1.Receipt) string {
	if r < decreev1.Receipt_RECEIPT_HEURISTIC_COMMIT {
		return ""
	}
	return "DAMAGED: " + EnumName(r)
}

// AsTime converts a timestamp, and returns the zero time for nil.
func AsTime(t *timestamppb.Timestamp) time.Time {
	if t == nil {
		return time.Time{}
	}
	return t.AsTime()
}

// FormatDuration formats d with about three significant digits.
func FormatDuration(d time.Duration) string {
	switch {
	case d >= time.Minute:
		return d.Round(time.Second).String()
	case d >= time.Second:
		return d.Round(10 * time.Millisecond).String()
	case d >= time.Millisecond:
		return d.Round(10 * time.Microsecond).String()
	default:
		return d.Round(time.Microsecond).String()
	}
}

// Plural returns a count with its noun, such as "1 node" or "3 nodes".
func Plural(n int, thing string) string {
	if n == 1 {
		return "1 " + thing
	}
	return strconv.Itoa(n) + " " + thing + "s"
}

// plainWord matches a word that needs no quotes in a shell.
var plainWord = regexp.MustCompile(`^[A-Za-z0-9_@%+=:,./-]+$`)

// ShellQuote quotes s for a POSIX shell if that is necessary.
func ShellQuote(s string) string {
	if plainWord.MatchString(s) {
		return s
	}
	return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'"
}

// MaxCellWidth is the length beyond which a long value is shortened, to keep its row on the screen.
const MaxCellWidth = 60

// NodeRole returns a node's role as it is displayed.
func NodeRole(n *decreev1.Node) string {
	switch {
	case n.GetLeader():
		return "leader"
	case n.GetVoter():
		return "follower"
	default:
		return RoleCatchingUp
	}
}

// RoleCatchingUp is the displayed role of a node that is behind or cannot vote yet.
const RoleCatchingUp = "catching up"
