package txn

import (
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strings"
	"unicode/utf8"
)

// Labels are replicated, indexed and kept as long as their transaction, so they are few and short.
const (
	MaxLabels     = 16
	MaxLabelName  = 64  // in bytes
	MaxLabelValue = 256 // in bytes
)

// LabelEnd follows each label in [Labels]. It never occurs in UTF-8.
const LabelEnd = "\xff"

// Labels are the names and values by which a transaction can be found. They have no effect on the protocol, and are
// not part of any digest. Each is written as name=value and [LabelEnd], in the order of the names. The zero Labels
// has none.
type Labels string

// NewLabels returns the valid labels in m, up to [MaxLabels], and an error if it has left out any.
func NewLabels(m map[string]string) (l Labels, err error) {
	if len(m) == 0 {
		return "", nil
	}
	var text []byte
	n := 0
	for _, name := range slices.Sorted(maps.Keys(m)) {
		if bad := CheckLabel(name, m[name]); bad != nil {
			err = bad
			continue
		}
		if n++; n > MaxLabels {
			return Labels(text), fmt.Errorf("%d labels exceed the limit of %d", len(m), MaxLabels)
		}
		text = append(append(append(append(text, name...), '='), m[name]...), LabelEnd...)
	}
	return Labels(text), err
}

// CheckLabel returns an error that says what is wrong with a label, or nil.
func CheckLabel(name, value string) error {
	notInName := func(r rune) bool {
		return (r < '0' || r > '9') && (r < 'a' || r > 'z') && (r < 'A' || r > 'Z') && r != '.' && r != '-' && r != '_'
	}
	switch {
	case name == "" || len(name) > MaxLabelName || strings.ContainsFunc(name, notInName):
		return fmt.Errorf("invalid name %.80q; use 1 to %d letters, digits, dots, hyphens and underscores", name, MaxLabelName)
	case len(value) > MaxLabelValue:
		return fmt.Errorf("the value of %s has %d bytes; the limit is %d", name, len(value), MaxLabelValue)
	case !utf8.ValidString(value):
		return fmt.Errorf("the value of %s is not UTF-8", name)
	}
	return nil
}

// Check returns an error unless [NewLabels] could have returned l.
func (l Labels) Check() error {
	last, n := "", 0
	for name, value := range l.All() {
		if err := CheckLabel(name, value); err != nil {
			return fmt.Errorf("label: %w", err)
		}
		if n++; n > MaxLabels || name <= last {
			return errors.New("there are too many labels, or they are not in order")
		}
		last, l = name, l[min(len(l), len(name)+len(value)+2):]
	}
	if l != "" {
		return errors.New("a label is incomplete")
	}
	return nil
}

// All yields the names and values, in the order of the names.
func (l Labels) All() iter.Seq2[string, string] {
	return func(yield func(string, string) bool) {
		for rest := string(l); ; {
			label, after, ended := strings.Cut(rest, LabelEnd)
			name, value, paired := strings.Cut(label, "=")
			if rest = after; !ended || !paired || !yield(name, value) {
				return
			}
		}
	}
}

// Map returns the labels as a new map, or nil if there are none.
func (l Labels) Map() map[string]string {
	if l == "" {
		return nil
	}
	return maps.Collect(l.All())
}

// Has reports whether l has each of the wanted labels with the same value.
func (l Labels) Has(wanted Labels) bool {
	for label := range strings.SplitAfterSeq(string(wanted), LabelEnd) {
		if !strings.HasPrefix(string(l), label) && !strings.Contains(string(l), LabelEnd+label) {
			return false
		}
	}
	return true
}

// With returns l with more labels, whose values replace those in l. It leaves out the new names that exceed [MaxLabels].
func (l Labels) With(more Labels) Labels {
	if l.Has(more) {
		return l
	}
	all := maps.Collect(l.All())
	for name, value := range more.All() {
		if _, has := all[name]; has || len(all) < MaxLabels {
			all[name] = value
		}
	}
	l, _ = NewLabels(all) // both are valid
	return l
}

// Labels returns the transaction's labels.
func (t *Transaction) Labels() Labels { return t.extra().Labels }

// Label adds labels to a transaction in any state, as [Labels.With] does. It changes nothing else.
type Label struct {
	ID     TxID
	Labels Labels
}

// Transaction implements [Command].
func (c Label) Transaction() TxID { return c.ID }

func label(t *Transaction, c Label) (*Transaction, error) {
	if t == nil {
		return nil, ErrUnknown
	}
	extra := t.extra()
	if extra.Labels = extra.Labels.With(c.Labels); extra.Labels == t.Labels() {
		return t, nil
	}
	next := *t
	next.setExtra(extra)
	return &next, nil
}
