package chaos

import (
	"context"
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/decree-tx/decree/cmd/internal/harness/faults"
)

// Cell is one field of the matrix: the leader is held at a step of the protocol
// while a fault hits a victim.
type Cell struct {
	Step   string `json:"step"`
	Fault  string `json:"fault"`
	Victim string `json:"victim"`
}

func (c Cell) String() string { return c.Step + "/" + c.Fault + "/" + c.Victim }

// The victims.
const (
	Leader      = "leader"
	Follower    = "follower"
	Participant = "participant"
)

var victims = []string{Leader, Follower, Participant}

// step is one of the protocol, named as package coordinator names its failpoints.
type step struct {
	name string
	// voted says that every vote is in: whatever happens to a participant from here
	// on, the transaction commits.
	voted bool
	// told says that a participant may have been told the decision.
	told bool
	// history says that the step belongs to the history store, not to a transaction.
	history bool
	// transfer says that only a follower that is sent a snapshot reaches the step.
	transfer bool
}

// steps, in the order in which a transaction goes through them.
var steps = []step{
	{name: "before-stage"},
	{name: "after-stage"},
	{name: "after-prepare"},
	{name: "after-votes", voted: true},
	{name: "after-decision", voted: true},
	{name: "before-delivery", voted: true, told: true}, // the other branch's is on its way
	{name: "between-deliveries", voted: true, told: true},
	{name: "before-receipts", voted: true, told: true},
	{name: "after-receipts", voted: true, told: true},
}

// allSteps are the rows of the matrix.
func allSteps() []step { return slices.Concat(steps, historySteps) }

// fault is what can happen to a victim.
type fault struct {
	name string
	// deposes says that another node leads after it has hit the leader, and
	// ends that a node which it has hit has to end by itself.
	deposes, ends bool
	// lives says that a node which it has hit must not end.
	lives bool
	// unnoticed says that a leader which it has hit lives on without knowing what
	// happened. It may go on at its step at once, or when another leads.
	unnoticed bool
	// answers is how many clients are answered while the cluster lives with the
	// fault, beside the probe's; 0 stands for usualAnswers. A disk fills slowly.
	answers int
	// needs is what the machine has to support for the fault, nil where that is nothing.
	needs  func(faults.Support) error
	inject func(r *cellRun) (faults.Undo, error)
	// script replaces inject for a fault with several stages. It releases the leader and undoes the fault.
	script func(*cellRun, context.Context) error
	// only is the fault's one victim, or empty if it is combined with all of them.
	only string
	// twoClusters says that the fault needs cellRun.other.
	twoClusters bool
}

// How many clients are answered while a cluster lives with a fault.
const (
	usualAnswers = 10
	manyAnswers  = 60
)

// allFaults are the columns of the matrix.
func allFaults() []fault {
	return append([]fault{
		{name: "kill", deposes: true, inject: func(r *cellRun) (faults.Undo, error) { return faults.Kill(r.victim) }},
		{name: "stop", deposes: true, inject: func(r *cellRun) (faults.Undo, error) { return faults.Pause(r.victim) }},
		{name: "isolate", deposes: true, unnoticed: true, needs: links, inject: func(r *cellRun) (faults.Undo, error) {
			return r.links.Isolate(r.victim.Name()), nil
		}},
		{name: "mute", deposes: true, unnoticed: true, needs: links, inject: func(r *cellRun) (faults.Undo, error) {
			return r.links.Mute(r.victim.Name()), nil
		}},
		{name: "deaf", deposes: true, unnoticed: true, needs: links, inject: func(r *cellRun) (faults.Undo, error) {
			return r.links.Deafen(r.victim.Name()), nil
		}},
		{name: "pair", needs: links, inject: func(r *cellRun) (faults.Undo, error) {
			return r.links.CutPair(r.leader.Name(), r.peer()), nil
		}},
		{name: "low", lives: true, answers: manyAnswers, needs: fills, inject: func(r *cellRun) (faults.Undo, error) { return r.disks[r.victim.Name()].Fill() }},
		{name: "full", answers: manyAnswers, needs: fills, inject: func(r *cellRun) (faults.Undo, error) { return r.disks[r.victim.Name()].KeepFull() }},
		{name: "eio", deposes: true, ends: true, needs: syncs, inject: (*cellRun).failSync},
		{name: "hang", deposes: true, ends: true, needs: syncs, inject: func(r *cellRun) (faults.Undo, error) { return faults.HangSync(r.victim) }},
		{name: "power", deposes: true, needs: func(s faults.Support) error { return s.Power }, inject: func(r *cellRun) (faults.Undo, error) {
			return r.disks[r.victim.Name()].LosePower(r.victim)
		}},
	}, identityFaults()...)
}

// faultsOf returns the columns for one victim.
func faultsOf(victim string) []fault {
	return slices.DeleteFunc(allFaults(), func(f fault) bool { return f.only != "" && f.only != victim })
}

func links(s faults.Support) error { return s.Links }
func fills(s faults.Support) error { return s.Fill }
func syncs(s faults.Support) error { return s.Sync }

// column is a fault and its victim.
type column struct{ fault, victim string }

func columns() []column {
	var all []column
	for _, v := range victims {
		for _, f := range faultsOf(v) {
			all = append(all, column{f.name, v})
		}
	}
	return all
}

// redundant are the columns that say nothing of their own, and why.
var redundant = map[column]string{
	{"pair", Follower}:   "the link between leader and follower is covered by pair/leader",
	{"low", Participant}: "a participant has no disk reserve; see full/participant",
}

// Cells are all fields of the matrix that say something, those of one slice after
// those of another: see slice.
func Cells() []Cell {
	var all []Cell
	for k := range steps {
		all = append(all, slice(k)...)
	}
	return all
}

// slice is the k-th part of the matrix. Each has every fault with every victim
// once, and every step several times; together they are the whole. Its share of the
// history cells comes first, so that a time budget does not cut them off.
func slice(k int) []Cell {
	var cells []Cell
	for i, c := range historyCells() {
		if i%len(steps) == k {
			cells = append(cells, c)
		}
	}
	for i, c := range columns() {
		if redundant[c] == "" {
			cells = append(cells, Cell{steps[(i+k)%len(steps)].name, c.fault, c.victim})
		}
	}
	return cells
}

// pick finds the cells that a pattern names, such as "after-votes/*/leader".
func pick(cells []Cell, pattern string) ([]Cell, error) {
	if strings.Count(pattern, "/") != 2 {
		return nil, fmt.Errorf("cells %q: expected step/fault/victim, such as after-votes/kill/leader; each part may be *", pattern)
	}
	var picked []Cell
	for _, c := range cells {
		ok, err := path.Match(pattern, c.String())
		if err != nil {
			return nil, fmt.Errorf("cells %q: %w", pattern, err)
		}
		if ok {
			picked = append(picked, c)
		}
	}
	if len(picked) == 0 {
		return nil, fmt.Errorf("cells %q: no cell matches; steps: %s; faults: %s; victims: %s", pattern,
			strings.Join(names(allSteps(), func(s step) string { return s.name }), ", "),
			strings.Join(names(allFaults(), func(f fault) string { return f.name }), ", "), strings.Join(victims, ", "))
	}
	return picked, nil
}

func names[T any](all []T, name func(T) string) []string {
	var texts []string
	for _, one := range all {
		texts = append(texts, name(one))
	}
	return texts
}

// step and fault find what the cell names.
func (c Cell) step() step {
	all := allSteps()
	return all[slices.IndexFunc(all, func(s step) bool { return s.name == c.Step })]
}

func (c Cell) fault() fault {
	all := allFaults()
	return all[slices.IndexFunc(all, func(f fault) bool { return f.name == c.Fault })]
}

// deposes reports whether another node has to lead afterwards.
func (c Cell) deposes() bool { return c.Victim == Leader && c.fault().deposes }

// skip says why a machine with such support can't run the cell, nil where it can.
func (c Cell) skip(s faults.Support) error {
	if needs := c.fault().needs; needs != nil {
		return needs(s)
	}
	return nil
}

// number counts cells in rows, so that neighbours can differ in what they leave
// open.
func (c Cell) number() int {
	row := slices.IndexFunc(allSteps(), func(s step) bool { return s.name == c.Step })
	return row + slices.Index(columns(), column{c.Fault, c.Victim})
}
