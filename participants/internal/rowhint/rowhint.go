// Package rowhint finds the row that a SQL branch locks first, for [participants.RowNamer].
//
// A branch has such a row if its first statement is an UPDATE or DELETE from the catalogue with "expect_rows": 1, which
// compares each column of a unique index with an argument or a literal. Without expect_rows, a statement that matches
// nothing would commit without a lock, and must not wait for others. A later statement does not count, because the
// work before it can run in parallel.
package rowhint

import (
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/statements"
)

const (
	// maxPayload keeps a large payload from being parsed once more. Its own work outweighs the gain.
	maxPayload = 16 << 10
	// minWait excludes short lock timeouts, which the leader cannot measure precisely enough.
	minWait = 400 * time.Millisecond
)

// Hints names the rows of one participant. The zero value knows none. It is safe for concurrent use.
type Hints struct {
	byStatement atomic.Pointer[map[string]hint]
}

// hint is a unique index, and the values that a statement gives its columns.
type hint struct {
	index  string
	values []operand
}

// Index is a unique index. Its name must differ from that of any other that the participant can reach.
type Index struct {
	Name    string
	Columns []string
}

// AddColumn adds a row of a query that lists the columns of indexes, in the order of the indexes.
func AddColumn(indexes []Index, index, column string) []Index {
	if len(indexes) == 0 || indexes[len(indexes)-1].Name != index {
		indexes = append(indexes, Index{Name: index})
	}
	last := &indexes[len(indexes)-1]
	last.Columns = append(last.Columns, column)
	return indexes
}

// Load replaces the hints. uniqueIndexes gets the parts of a table's name as they are written, and returns the primary
// key first. The statements of a table for which it fails get no hint.
func (h *Hints) Load(dialect statements.Dialect, catalogue map[string]statements.Entry, uniqueIndexes func(table []string) ([]Index, error)) (err error) {
	hints, tables := map[string]hint{}, map[string][]Index{}
	for name, entry := range catalogue {
		if entry.ExpectRows == nil || *entry.ExpectRows != 1 {
			continue
		}
		t, ok := parse(dialect, entry.SQL, 0) // The manual offers parentheses as a way to do without a hint.
		if !ok || len(t.equal) == 0 {
			continue
		}
		table := strings.Join(t.table, ".")
		if _, known := tables[table]; !known {
			indexes, tableErr := uniqueIndexes(t.table)
			tables[table], err = indexes, errors.Join(err, tableErr)
		}
		if found, ok := t.firstCovered(tables[table]); ok {
			hints[name] = found
		}
	}
	h.byStatement.Store(&hints)
	return err
}

// firstCovered returns the first index for whose columns the statement has values.
func (t target) firstCovered(indexes []Index) (hint, bool) {
	for _, index := range indexes {
		h := hint{index: index.Name}
		for _, column := range index.Columns {
			if value, ok := t.equal[strings.ToLower(column)]; ok {
				h.values = append(h.values, value)
			}
		}
		if len(h.values) == len(index.Columns) {
			return h, true
		}
	}
	return hint{}, false
}

// FirstRow returns the row of a payload, or the zero Row.
func (h *Hints) FirstRow(set statements.Set, payload []byte, maxWait time.Duration) (none participants.Row) {
	hints := h.byStatement.Load()
	if hints == nil || len(*hints) == 0 || len(payload) > maxPayload || maxWait < minWait {
		return none
	}
	parsed, err := set.Parse(payload)
	if err != nil {
		return none
	}
	first := parsed[0]
	found, ok := (*hints)[first.Name]
	if !ok {
		return none
	}
	key := append(make([]byte, 0, 64), found.index...)
	for _, v := range found.values {
		switch {
		case v.position == 0:
			key = append(append(key, 0), v.literal...)
		case v.position > len(first.Args) || first.Args[v.position-1] == nil: // NULL equals no row
			return none
		default:
			key = fmt.Append(append(key, 0), first.Args[v.position-1])
		}
	}
	return participants.Row{Key: string(key), MaxWait: maxWait}
}
