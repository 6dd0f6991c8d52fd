package serializable

import (
	"fmt"
	"testing"

	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// row names one list of transaction IDs in one database.
type row struct{ database, key int }

// read is what a transaction saw of a row. Both numbers are 0 if the row did not exist.
type read struct {
	row          row
	length, last int
}

// transaction is one attempt. Its ID is its index in the history, from 1.
type transaction struct {
	committed    bool
	reads        []read
	appends      []row
	began, ended int // on a clock that ticks once for each of these events, from 1
}

// graph has the successors of each node.
type graph [][]int

func (g graph) add(from, to int) {
	if from != to {
		g[from] = append(g[from], to)
	}
}

// dependencies returns the write-write, write-read and read-write edges among the committed transactions. The
// final lists give the order of each row's versions. It fails if they contradict an outcome or a read.
func dependencies(history []transaction, lists map[row][]int) (graph, error) {
	g, stored := make(graph, len(history)), make([]int, len(history))
	for r, list := range lists {
		for i, id := range list {
			if !history[id].committed {
				return nil, fmt.Errorf("transaction %d aborted, but is in row %v", id, r)
			}
			if stored[id]++; i > 0 {
				g.add(list[i-1], id)
			}
		}
	}
	for id, tx := range history {
		if !tx.committed {
			continue
		}
		if stored[id] != len(tx.appends) {
			return nil, fmt.Errorf("transaction %d appended to %v, but is stored %d times", id, tx.appends, stored[id])
		}
		for _, r := range tx.reads {
			list := lists[r.row]
			if r.length > len(list) || r.length > 0 && list[r.length-1] != r.last {
				return nil, fmt.Errorf("transaction %d read %+v, which is not a version of %v", id, r, list)
			}
			if r.length > 0 {
				g.add(r.last, id)
			}
			if r.length < len(list) {
				g.add(id, list[r.length])
			}
		}
	}
	return g, nil
}

// withRealTime adds a path from each transaction to those that began after it had ended. The paths lead through
// one more node for each tick of the clock. It modifies g.
func (g graph) withRealTime(history []transaction) graph {
	first := len(g)
	g = append(g, make(graph, 2*len(history))...)
	for tick := first + 1; tick < len(g); tick++ {
		g.add(tick-1, tick)
	}
	for id, tx := range history {
		if tx.committed {
			g.add(first+tx.began, id)
			g.add(id, first+tx.ended)
		}
	}
	return g
}

// cycles returns the strongly connected components that have several nodes. It uses Tarjan's algorithm.
func (g graph) cycles() (found [][]int) {
	var (
		stack      []int
		index, low = make([]int, len(g)), make([]int, len(g))
		done       = make([]bool, len(g))
		visited    int
		visit      func(int)
	)
	visit = func(v int) {
		visited++
		index[v], low[v] = visited, visited
		bottom := len(stack)
		stack = append(stack, v)
		for _, next := range g[v] {
			if index[next] == 0 {
				visit(next)
			}
			if !done[next] {
				low[v] = min(low[v], low[next])
			}
		}
		if low[v] < index[v] {
			return
		}
		component := append([]int(nil), stack[bottom:]...)
		stack = stack[:bottom]
		for _, member := range component {
			done[member] = true
		}
		if len(component) > 1 {
			found = append(found, component)
		}
	}
	for v := range g {
		if index[v] == 0 {
			visit(v)
		}
	}
	return found
}

func TestCheckerRecognizesAnomalies(t *testing.T) {
	tier.From(t, tier.CI)
	a, b := row{0, 1}, row{1, 1}
	concurrent := func(reads []read, appends ...row) transaction { return transaction{true, reads, appends, 1, 2} }
	for name, c := range map[string]struct {
		first, second transaction
		lists         map[row][]int
		want          string
	}{
		"a serial history": {concurrent([]read{{b, 0, 0}}, a), concurrent([]read{{a, 1, 1}}, b), map[row][]int{a: {1}, b: {2}}, ""},
		"write skew":       {concurrent([]read{{b, 0, 0}}, a), concurrent([]read{{a, 0, 0}}, b), map[row][]int{a: {1}, b: {2}}, "cycle"},
		"a torn read":      {concurrent(nil, a, b), concurrent([]read{{a, 1, 1}, {b, 0, 0}}), map[row][]int{a: {1}, b: {1}}, "cycle"},
		"crossed writes":   {concurrent(nil, a, b), concurrent(nil, a, b), map[row][]int{a: {1, 2}, b: {2, 1}}, "cycle"},
		"a stale read":     {concurrent(nil, a), transaction{true, []read{{a, 0, 0}}, nil, 3, 4}, map[row][]int{a: {1}}, "late"},
		"a lost append":    {concurrent(nil, a, b), transaction{}, map[row][]int{a: {1}}, "error"},
		"an aborted write": {concurrent(nil), transaction{}, map[row][]int{a: {2}}, "error"},
		"a dirty read":     {concurrent([]read{{a, 1, 2}}), transaction{}, nil, "error"},
	} {
		history, got := []transaction{{}, c.first, c.second}, ""
		switch g, err := dependencies(history, c.lists); {
		case err != nil:
			got = "error"
		case len(g.cycles()) > 0:
			got = "cycle"
		case len(g.withRealTime(history).cycles()) > 0:
			got = "late"
		}
		if got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}
