package client

import (
	"fmt"
	"maps"
	"sync"
)

// maxLabelText is where a label's name or value is cut. A longer one is invalid anyway, and an
// enormous one would make the cluster reject even the abort.
const maxLabelText = 1024

// Label adds a label by which operators find the transaction, or changes its value. The value is
// formatted with [fmt.Sprint]. Label makes no call: the labels are sent with the next call that adds
// a branch, commits or aborts, and the first two report an invalid one. A joined transaction ignores
// its labels. See [Transaction.Labels] for the limits.
func (t *Tx) Label(name string, value any) {
	if t.secret != "" {
		return
	}
	formatted := labelText(fmt.Sprint(value))
	t.labels.mu.Lock()
	defer t.labels.mu.Unlock()
	if t.labels.added == nil {
		t.labels.added = map[string]string{}
	}
	t.labels.added[labelText(name)] = formatted
}

// addedLabels holds the labels that were set after Begin. Every later call carries all of them,
// because an earlier call may have been lost.
type addedLabels struct {
	mu    sync.Mutex
	added map[string]string // guarded by mu
}

// snapshot returns a copy for a request, or nil if there are no labels.
func (l *addedLabels) snapshot() map[string]string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return maps.Clone(l.added)
}

// labelsProto returns a copy of labels for a request, or nil if there are none.
func labelsProto(labels map[string]string) map[string]string {
	if len(labels) == 0 {
		return nil
	}
	valid := make(map[string]string, len(labels))
	for name, value := range labels {
		valid[labelText(name)] = labelText(value)
	}
	return valid
}

func labelText(s string) string { return text(s[:min(len(s), maxLabelText)]) }
