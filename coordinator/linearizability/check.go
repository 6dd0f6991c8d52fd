package linearizability

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"

	"github.com/anishathalye/porcupine"
)

// register is the state of one txid: undecided at first, and then one permanent decision.
type register = Answer

// model is a write-once register in which the first write wins.
var model = (&porcupine.NondeterministicModel{
	Init: func() []any { return []any{Undecided} },
	Step: func(state, input, output any) []any {
		var next []any
		for _, r := range step(state.(register), input.(Op).Kind, output.(Op).Answer) {
			next = append(next, r)
		}
		return next
	},
	DescribeOperation: func(_, output any) string {
		o := output.(Op)
		return fmt.Sprintf("%s %s -> %s", o.Kind, o.Where, o.Answer)
	},
	DescribeState:             func(state any) string { return fmt.Sprint(state) },
	DescribeOperationMetadata: func(m any) string { return m.(string) },
}).ToModel()

// step returns the possible states of a register after a call with the given answer. It returns none if that
// answer is impossible in state r.
func step(r register, k Kind, a Answer) []register {
	switch {
	case a == Unknown && r == Undecided && k == Run:
		return []register{Undecided, Committed, Aborted}
	case a == Unknown && r == Undecided && (k == Abort || k == Inquire):
		return []register{Undecided, Aborted}
	case a == Unknown, a == Undecided && k == Observe, a == r:
		return []register{r}
	case r == Undecided && k == Run,
		r == Undecided && a == Aborted && (k == Abort || k == Inquire):
		return []register{a}
	default:
		return nil
	}
}

// Violation is a transaction whose operations are not linearizable.
type Violation struct {
	TxID string
	Ops  []Op
}

func (v Violation) Error() string {
	s := fmt.Sprintf("the operations on %s are not linearizable:", v.TxID)
	for _, o := range v.Ops {
		s += "\n" + o.String()
	}
	return s
}

// Check returns the transactions whose operations are not linearizable. It takes a few microseconds for each
// transaction.
func Check(ops []Op) []Violation {
	var found []Violation
	for _, part := range byTransaction(ops) {
		if !porcupine.CheckOperations(model, operations(part)) {
			found = append(found, Violation{part[0].TxID, part})
		}
	}
	return found
}

// operations converts the calls on one transaction. Of the calls that never got an answer, it keeps only the
// earliest of each kind, which can have every effect that a later one can. Each would double the search.
func operations(ops []Op) (list []porcupine.Operation) {
	earliest := map[Kind]int64{}
	for _, o := range ops {
		if first, ok := earliest[o.Kind]; o.unanswered() && (!ok || o.Call < first) {
			earliest[o.Kind] = o.Call
		}
	}
	for _, o := range ops {
		if o.unanswered() && o.Call != earliest[o.Kind] {
			continue
		}
		end := cmp.Or(o.Return, math.MaxInt64)
		list = append(list, porcupine.Operation{ClientId: o.Client, Input: o, Call: o.Call, Output: o, Return: end, Metadata: o.String()})
	}
	return list
}

func (o Op) unanswered() bool { return o.Answer == Unknown && o.Return == 0 }

// Visualize writes an HTML page with a timeline of the calls and their longest partial linearizations.
func (v Violation) Visualize(w io.Writer) error {
	_, info := porcupine.CheckOperationsVerbose(model, operations(v.Ops), 0)
	return porcupine.Visualize(model, info, w)
}

// maxPages limits the number of visualizations, so that a run with many violations does not fill the disk.
const maxPages = 10

// Save creates dir and writes a failed history to it: all calls in history.jsonl, an HTML page for each of the
// first violations, and the command that reproduces the run in replay.txt.
func Save(dir, replay string, ops []Op, found []Violation) error {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	errs := []error{
		os.WriteFile(filepath.Join(dir, "replay.txt"), []byte(replay+"\n"), 0o644),
		writeFile(filepath.Join(dir, "history.jsonl"), func(w io.Writer) error { return write(w, ops) }),
	}
	for _, v := range found[:min(len(found), maxPages)] {
		errs = append(errs, writeFile(filepath.Join(dir, v.TxID+".html"), v.Visualize))
	}
	return errors.Join(errs...)
}

// write writes one JSON object per line.
func write(w io.Writer, ops []Op) error {
	e := json.NewEncoder(w)
	for _, o := range ops {
		if err := e.Encode(o); err != nil {
			return err
		}
	}
	return nil
}

func writeFile(path string, write func(io.Writer) error) error {
	f, err := os.Create(path)
	if err != nil {
		return err
	}
	return errors.Join(write(f), f.Close())
}
