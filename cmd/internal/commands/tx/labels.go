package tx

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/decree-tx/decree/fsm/txn"
)

const labelUsage = "a `name=value` by which decree tx list finds the transaction; may be repeated"

// labelsFlag is the repeatable flag --label. Unlike pflag's maps, it leaves commas and quotes in a value alone.
type labelsFlag struct{ labels *map[string]string }

func (f labelsFlag) String() string { return strings.Join(labelTexts(*f.labels), " ") }
func (f labelsFlag) Type() string   { return "label" }

func (f labelsFlag) Set(s string) error {
	name, value, paired := strings.Cut(s, "=")
	switch earlier, repeated := (*f.labels)[name]; {
	case !paired:
		return errors.New("expected name=value, such as order=4711")
	case repeated && earlier != value:
		return fmt.Errorf("the label %s already has the value %q", name, earlier)
	case *f.labels == nil:
		*f.labels = map[string]string{}
	}
	(*f.labels)[name] = value
	return txn.CheckLabel(name, value)
}

// labelTexts returns each label as name=value, in the order of the names. A value with a space is quoted, so that it
// does not look like two labels.
func labelTexts(labels map[string]string) (texts []string) {
	for _, name := range slices.Sorted(maps.Keys(labels)) {
		value := labels[name]
		if strings.Contains(value, " ") {
			value = strconv.Quote(value)
		}
		texts = append(texts, name+"="+value)
	}
	return texts
}
