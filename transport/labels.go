package transport

import (
	"fmt"
	"strings"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/transport/internal/apierr"
)

func parseLabels(m map[string]string, bad *apierr.Invalid) txn.Labels {
	labels, err := txn.NewLabels(m)
	if err != nil {
		bad.Add(apierr.ReasonInvalidRequest, "labels", "%v", err)
	}
	return labels
}

// parseLabelFilter reads the labels of a list, which are written as name=value.
func parseLabelFilter(list []string, bad *apierr.Invalid) txn.Labels {
	m := map[string]string{}
	for i, label := range list {
		name, value, paired := strings.Cut(label, "=")
		if earlier, repeated := m[name]; !paired {
			bad.Add(apierr.ReasonInvalidRequest, fmt.Sprintf("labels[%d]", i), "%.100q has no value; write a label as name=value, such as order=4711", label)
			return ""
		} else if repeated && earlier != value {
			bad.Add(apierr.ReasonInvalidRequest, fmt.Sprintf("labels[%d]", i), "%.100q has two values, so no transaction can match; search for one at a time", name)
			return ""
		}
		m[name] = value
	}
	return parseLabels(m, bad)
}
