package linearizability

import (
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
)

// op returns a call between two logical times. If to is 0, the call never returns.
func op(k Kind, a Answer, from, to int64) Op {
	return Op{Client: int(from), Kind: k, TxID: "t1", Answer: a, Call: from, Return: to}
}

func TestCheckAcceptsOnlyLinearizableHistories(t *testing.T) {
	withRetries := func(ops ...Op) []Op {
		for at := int64(200); at >= 100; at-- {
			ops = append(ops, op(Abort, Unknown, at, 0))
		}
		return ops
	}
	tests := []struct {
		name  string
		ops   []Op
		wrong bool
	}{
		{"one response", []Op{op(Run, Committed, 1, 2)}, false},
		{"the same response twice", []Op{op(Run, Committed, 1, 2), op(Run, Committed, 3, 4)}, false},
		{"flipped", []Op{op(Run, Committed, 1, 2), op(Run, Aborted, 3, 4)}, true},
		{"flipped, though the calls overlap", []Op{op(Run, Committed, 1, 4), op(Run, Aborted, 2, 3)}, true},
		{"unknown, then committed", []Op{op(Run, Unknown, 1, 0), op(Run, Committed, 3, 4)}, false},
		{"unknown, then aborted", []Op{op(Run, Unknown, 1, 0), op(Run, Aborted, 3, 4)}, false},
		{"unknown takes effect late", []Op{op(Run, Unknown, 1, 0), op(Inquire, Undecided, 3, 4), op(Observe, Committed, 5, 6)}, false},
		{"a commit is lost", []Op{op(Run, Committed, 1, 2), op(Inquire, Undecided, 3, 4)}, true},
		{"undecided while it runs", []Op{op(Run, Committed, 1, 4), op(Inquire, Undecided, 2, 3)}, false},
		{"a node is behind", []Op{op(Run, Committed, 1, 2), op(Observe, Undecided, 3, 4)}, false},
		{"observed before the response", []Op{op(Run, Committed, 1, 4), op(Observe, Committed, 2, 3)}, false},
		{"observed before any request", []Op{op(Observe, Committed, 1, 2), op(Run, Committed, 3, 4)}, true},
		{"a participant committed an aborted transaction", []Op{op(Run, Aborted, 1, 4), op(Observe, Committed, 2, 3)}, true},
		{"an inquiry aborts", []Op{op(Inquire, Aborted, 1, 2), op(Run, Aborted, 3, 4)}, false},
		{"an inquiry aborted, but a later run committed", []Op{op(Inquire, Aborted, 1, 2), op(Run, Committed, 3, 4)}, true},
		{"an inquiry commits nothing", []Op{op(Inquire, Committed, 1, 2)}, true},
		{"an abort commits nothing", []Op{op(Abort, Unknown, 1, 0), op(Observe, Committed, 3, 4)}, true},
		{"an unknown abort took effect", []Op{op(Abort, Unknown, 1, 0), op(Run, Aborted, 3, 4)}, false},
		{"many retries, and the first took effect", withRetries(op(Observe, Aborted, 1, 100)), false},
		{"many retries, and one took effect late", withRetries(op(Inquire, Undecided, 301, 302), op(Observe, Aborted, 303, 304)), false},
		{"many retries, and an unknown run", withRetries(op(Run, Unknown, 301, 0), op(Observe, Committed, 303, 304)), false},
		{"many retries, and a flip", withRetries(op(Run, Committed, 301, 302), op(Run, Aborted, 303, 304)), true},
		{"aborted without any request", []Op{op(Observe, Aborted, 1, 2)}, true},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			other := op(Run, Aborted, 1, 2)
			other.TxID = "t2" // another transaction's outcome is irrelevant
			found := Check(append([]Op{other}, tt.ops...))
			if wrong := len(found) == 1; wrong != tt.wrong || wrong && found[0].TxID != "t1" {
				t.Errorf("found %v, want a violation: %t", found, tt.wrong)
			}
		})
	}
}

// With concurrent clients, a call that returned before another began precedes it in the history.
func TestRecorderOrdersConcurrentCalls(t *testing.T) {
	r := NewRecorder()
	var clients sync.WaitGroup
	for n := range 8 {
		clients.Go(func() {
			for range 50 {
				r.Begin(n, Run, "t1")(Committed, "n1", "")
			}
		})
	}
	clients.Wait()
	r.Begin(9, Run, "t1")
	r.Begin(9, Run, "t1")(Unknown, "n2", "cut")
	r.Found(9, "t1", Committed, "bank")
	ops := r.Ops()
	if len(ops) != 403 || len(Check(ops)) != 0 {
		t.Fatalf("%d calls, %v", len(ops), Check(ops))
	}
	last := map[int]int64{}
	for _, o := range ops[:400] {
		if o.Call <= last[o.Client] || o.Return <= o.Call {
			t.Fatalf("%+v after a return at %d", o, last[o.Client])
		}
		last[o.Client] = o.Return
	}
	for _, o := range ops[400:402] {
		if o.Return != 0 || o.Answer != Unknown {
			t.Errorf("a call without an answer is %+v", o)
		}
	}
}

func TestSaveWritesHistoryVisualizationAndReplayCommand(t *testing.T) {
	ops := []Op{op(Run, Committed, 1, 2), op(Run, Aborted, 3, 4)}
	dir := filepath.Join(t.TempDir(), "found")
	if err := Save(dir, "go test -seed 7", ops, Check(ops)); err != nil {
		t.Fatal(err)
	}
	for name, want := range map[string]string{"replay.txt": "-seed 7", "history.jsonl": `"answer":"aborted"`, "t1.html": "committed"} {
		text, err := os.ReadFile(filepath.Join(dir, name))
		if err != nil || !strings.Contains(string(text), want) {
			t.Errorf("%s: %v, and %q is not in it", name, err, want)
		}
	}
}
