// Package linearizability records the calls that clients make to a cluster, the responses, and the states
// observed at nodes and participants. It uses Porcupine to check that this history is linearizable when each
// txid is modelled as a write-once register: the first decision wins and never changes (R1).
//
// The simulator, the chaos runs and the bank test share it. It never contacts a cluster itself.
package linearizability

import (
	"cmp"
	"fmt"
	"slices"
	"sync"
	"time"
)

// Kind is the type of an operation.
type Kind string

// The kinds of operation.
const (
	// Run submits or commits a transaction, which the cluster may decide either way during the call. All steps
	// of an interactive transaction can be recorded as one Run.
	Run Kind = "run"
	// Abort requests an abort.
	Abort Kind = "abort"
	// Inquire requests a final outcome, which aborts an unknown txid. An Undecided response means that the
	// transaction was undecided at some moment during the call.
	Inquire Kind = "inquire"
	// Observe reads the local state of a node or participant. That state may be stale, so only an observed
	// decision constrains the history.
	Observe Kind = "observe"
)

// Answer is the response to an operation, or the state that it observed.
type Answer string

// The answers.
const (
	Committed Answer = "committed"
	Aborted   Answer = "aborted"
	Undecided Answer = "undecided"
	// Unknown means that the call may take effect now, later or never. It is also the answer of a call that
	// never returned.
	Unknown Answer = "unknown"
)

// Op is one call and its answer.
type Op struct {
	Client int    `json:"client"` // each client makes one call at a time
	Kind   Kind   `json:"kind"`
	TxID   string `json:"txid"`
	Answer Answer `json:"answer"`
	// Call and Return are logical timestamps. Return is 0 if the call had no definite response, in which case
	// it may take effect at any later moment.
	Call   int64 `json:"call"`
	Return int64 `json:"return,omitempty"`
	// The remaining fields are only for display.
	Where string        `json:"where,omitempty"` // the node or participant that answered
	At    time.Duration `json:"at"`              // time of the call since the history began
	Took  time.Duration `json:"took"`
	Note  string        `json:"note,omitempty"`
}

func (o Op) String() string {
	s := fmt.Sprintf("%12s  client %-3d %s %s", o.At, o.Client, o.Kind, o.TxID)
	if o.Where != "" {
		s += " at " + o.Where
	}
	s += fmt.Sprintf(" -> %s after %s", o.Answer, o.Took)
	if o.Note != "" {
		s += ": " + o.Note
	}
	return s
}

// Recorder records a history. It is safe for concurrent use. Create one with NewRecorder.
type Recorder struct {
	began time.Time // virtual time inside a synctest bubble

	mu   sync.Mutex
	tick int64 // guarded by mu
	ops  []Op  // guarded by mu; includes calls that have not returned
}

// NewRecorder returns a Recorder with an empty history.
func NewRecorder() *Recorder { return &Recorder{began: time.Now()} }

// Begin records the start of a call. Call end with the response; until then the call counts as Unknown.
func (r *Recorder) Begin(client int, kind Kind, txid string) (end func(a Answer, where, note string)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.tick++
	n := len(r.ops)
	r.ops = append(r.ops, Op{Client: client, Kind: kind, TxID: txid, Answer: Unknown, Call: r.tick, At: time.Since(r.began)})
	return func(a Answer, where, note string) {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.tick++
		o := &r.ops[n]
		o.Answer, o.Where, o.Note, o.Took = a, where, note, time.Since(r.began)-o.At
		if a != Unknown {
			o.Return = r.tick
		}
	}
}

// Found records the state that was just observed at a node or participant.
func (r *Recorder) Found(client int, txid string, a Answer, where string) {
	r.Begin(client, Observe, txid)(a, where, "")
}

// Ops returns a copy of all calls so far, in the order in which they began.
func (r *Recorder) Ops() []Op {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.ops)
}

// byTransaction splits a history by txid, in the order of first calls.
func byTransaction(ops []Op) [][]Op {
	place := make(map[string]int)
	var parts [][]Op
	for _, o := range ops {
		n, ok := place[o.TxID]
		if !ok {
			n = len(parts)
			place[o.TxID] = n
			parts = append(parts, nil)
		}
		parts[n] = append(parts[n], o)
	}
	for _, p := range parts {
		slices.SortFunc(p, func(a, b Op) int { return cmp.Compare(a.Call, b.Call) })
	}
	return parts
}
