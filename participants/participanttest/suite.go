package participanttest

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// Subject is a participant under test, together with functions that change and
// observe its resource. Leave a field nil or false if the resource lacks the
// feature, and the checks that need it are skipped. Subjects can share a
// resource, because the suite always uses fresh cluster IDs, transaction IDs
// and counters.
type Subject struct {
	// Participant is the participant to test. The suite does not close it.
	Participant participants.Participant
	// Restart stops the participant as if its process had exited, and reopens
	// it with the same data. It is nil if no state outlives the process.
	Restart func(t *testing.T) participants.Participant

	// Effect returns a payload that increments the named counter. Counter names
	// consist of lower-case letters and digits.
	Effect func(counter string) []byte
	// MemberEffect replaces Effect in the checks of batches, if the participant cannot batch that. It is optional.
	MemberEffect func(counter string) []byte
	// Count returns the value of a counter as other clients see it. A counter
	// that was never incremented is 0.
	Count func(t *testing.T, counter string) int
	// WithResult returns a payload that increments a counter and whose Prepare
	// returns a result. Ideally the result differs on every execution, like a
	// generated ID.
	WithResult func(counter string) []byte
	// Refused returns a payload that always gets a non-retryable no vote.
	Refused func() []byte
	// ReadOnly returns a payload that gets a read-only vote.
	ReadOnly func() []byte
	// Conflicts reports that while an increment of a counter is prepared, the
	// resource votes no on another increment of the same counter.
	Conflicts bool

	// The remaining fields are for resources that have their own server, such as databases and
	// services.

	// Both returns a payload that increments two counters in the given order.
	// Two such payloads with opposite orders may deadlock.
	Both func(first, second string) []byte
	// FailsLate returns a payload that successfully increments a counter and
	// then fails, for example with a duplicate key.
	FailsLate func(counter string) []byte
	// Deferred returns a payload that increments a counter and violates a
	// constraint that is not checked until the branch is prepared.
	Deferred func(counter string) []byte
	// Block locks a counter from outside decree until release is called.
	Block func(t *testing.T, counter string) (release func())
	// Second opens another participant on the same resource, as a second node
	// would. Both participants remain usable. The subject is responsible for
	// closing the new one.
	Second func(t *testing.T) participants.Participant
	// Crash kills the resource (not the participant) with SIGKILL, restarts it
	// with the same data, and returns a participant for it, which may be the
	// existing one. Calls in progress on the old participant may end in any
	// way.
	Crash func(t *testing.T) participants.Participant
	// Cut opens another participant whose connection breaks during the next
	// prepare. If arrives is false, it breaks before the prepare request
	// reaches the resource. If it is true, it breaks after that, but before the
	// response is received. Later connections work normally.
	Cut func(t *testing.T, arrives bool) participants.Participant
	// Meddle commits or aborts a prepared branch directly in the resource, as
	// an operator would with ROLLBACK PREPARED.
	Meddle func(t *testing.T, b participants.Branch, end Op)
	// Foreign creates a prepared transaction that does not belong to decree.
	// The returned function fails the test if that transaction was disturbed.
	Foreign func(t *testing.T) (check func())
}

// Harness describes a driver to [Run].
type Harness struct {
	// Batches adds the checks for a [participants.Batcher], which must be able to batch the subject's Effect.
	Batches bool
	// Start returns a subject for one subtest. It should register its cleanup
	// with t.Cleanup.
	Start func(t *testing.T) *Subject
	// Excused lists the checks that the resource cannot pass. It maps each
	// subtest name to a description of what compensates for it. An unknown name
	// fails the test.
	Excused map[string]string
}

// callTimeout is how long a call may take before the suite considers it stuck. It is not part of
// the contract, and allows for a database on a loaded machine.
const callTimeout = 30 * time.Second

// promise is one check in the suite.
type promise struct {
	name string
	cost string // how a failure would affect users
	keep func(s *scene)
}

// Run checks a driver against the contract in package participants.
func Run(t *testing.T, h Harness) {
	all := slices.Concat(prepareChecks, resultChecks, workFailureChecks, decisionChecks, manualEndChecks, restartChecks, crashChecks, fenceChecks, concurrencyChecks, disconnectChecks, failoverChecks)
	if h.Batches {
		all = append(all, batchChecks...)
	}
	for name := range h.Excused {
		if !slices.ContainsFunc(all, func(p promise) bool { return p.name == name }) {
			t.Errorf("the suite has no promise %q to be excused from", name)
		}
	}
	for _, p := range all {
		t.Run(p.name, func(t *testing.T) {
			if why, ok := h.Excused[p.name]; ok {
				t.Skip(why)
			}
			defer func() {
				if t.Failed() {
					t.Logf("impact: %s", p.cost)
				}
			}()
			s := h.Start(t)
			if s.Count == nil {
				t.Fatal("the subject has no Count")
			}
			p.keep(newScene(t, s))
		})
	}
}

// test is the part of *testing.T that the suite uses.
type test interface {
	Helper()
	Context() context.Context
	Cleanup(fn func())
	Errorf(format string, args ...any)
	Fatalf(format string, args ...any)
	Skip(args ...any)
	Failed() bool
	FailNow()
}

// scene holds the state of one check: the subject and the simulated cluster that calls it.
type scene struct {
	test
	T       *testing.T // passed to the subject's functions; nil outside go test
	subject *Subject
	p       participants.Participant
	reopen  func(t *testing.T) participants.Participant // called by restart
	cluster string
	epoch   uint64
	horizon txn.Time
	now     txn.Time // the timestamp of new txids

	lacks  string // the missing Subject field that caused a skip
	unseen bool   // a counter could not be read
}

func newScene(t test, s *Subject) *scene {
	T, _ := t.(*testing.T)
	return &scene{
		test:    t,
		T:       T,
		subject: s,
		p:       s.Participant,
		reopen:  s.Restart,
		cluster: "c" + randomName(),
		epoch:   1,
		now:     txn.Time(time.Now().UnixNano()),
	}
}

// NewTxID returns a unique transaction ID with the given timestamp.
func NewTxID(at txn.Time) txn.TxID {
	var id txn.TxID
	rand.Read(id[:])
	ms := uint64(at) / uint64(time.Millisecond)
	binary.BigEndian.PutUint64(id[:8], ms<<16|uint64(id[6])<<8|uint64(id[7]))
	id[6] = 0x70 | id[6]&0x0f
	id[8] = 0x80 | id[8]&0x3f
	return id
}

func randomName() string {
	var b [8]byte
	rand.Read(b[:])
	return hex.EncodeToString(b[:])
}

// branch returns a new branch that increments a new counter, and that counter's name.
func (s *scene) branch() (participants.Branch, string) {
	counter := "n" + randomName()
	return s.branchOf(s.subject.Effect(counter)), counter
}

// branchOf returns a new branch with the given payload.
func (s *scene) branchOf(payload []byte) participants.Branch {
	return s.named(NewTxID(s.now), 1, payload)
}

func (s *scene) named(id txn.TxID, number int, payload []byte) participants.Branch {
	return participants.Branch{
		Cluster: s.cluster,
		TxID:    id,
		Number:  number,
		Epoch:   s.epoch,
		Horizon: s.horizon,
		Digest:  txn.NewBranch("subject", payload).Digest,
		Payload: payload,
	}
}

// phaseTwo returns b as Commit and Abort receive it, with the current epoch and horizon and no
// payload.
func (s *scene) phaseTwo(b participants.Branch) participants.Branch {
	return participants.Branch{Cluster: b.Cluster, TxID: b.TxID, Number: b.Number, Epoch: s.epoch, Horizon: s.horizon}
}

// again returns b with the current epoch and horizon, as a later leader would prepare it.
func (s *scene) again(b participants.Branch) participants.Branch {
	b.Epoch, b.Horizon = s.epoch, s.horizon
	return b
}

func (s *scene) ctx() context.Context {
	ctx, cancel := context.WithTimeout(s.Context(), callTimeout)
	s.Cleanup(cancel)
	return ctx
}

func (s *scene) restart() {
	s.Helper()
	s.needs(s.reopen != nil, "Restart")
	s.p = s.reopen(s.T)
}

// vote prepares b and returns the vote. An error fails the check.
func (s *scene) vote(b participants.Branch) participants.Vote {
	s.Helper()
	v, err := s.p.Prepare(s.ctx(), s.again(b))
	if err != nil {
		s.Fatalf("prepare %s: got %v, expected a vote", b.Name(), err)
	}
	return v
}

func (s *scene) prepare(b participants.Branch) {
	s.Helper()
	if v := s.vote(b); v.Kind != txn.VoteCommit {
		s.Fatalf("prepare %s: got %s %q, expected a yes vote", b.Name(), v.Kind, v.Reason)
	}
}

func (s *scene) refused(b participants.Branch, why string) {
	s.Helper()
	if v := s.vote(b); v.Kind != txn.VoteAbort {
		s.Fatalf("prepare %s %s: got %s, expected a no vote", b.Name(), why, v.Kind)
	}
}

func (s *scene) commit(b participants.Branch) {
	s.Helper()
	if err := s.p.Commit(s.ctx(), s.phaseTwo(b)); err != nil {
		s.Fatalf("commit %s: %v", b.Name(), err)
	}
}

func (s *scene) abort(b participants.Branch) {
	s.Helper()
	if err := s.p.Abort(s.ctx(), s.phaseTwo(b)); err != nil {
		s.Fatalf("abort %s: %v", b.Name(), err)
	}
}

// damage expects err to be a heuristic outcome of the given kind.
func (s *scene) damage(err error, want txn.Receipt, what string) {
	s.Helper()
	var h *participants.Heuristic
	switch {
	case err == nil:
		s.Fatalf("%s: succeeded, expected %s", what, want)
	case !errors.As(err, &h) || h.Receipt != want:
		s.Fatalf("%s: got %v, expected %s", what, err, want)
	}
}

func (s *scene) counts(counter string, want int, when string) {
	s.Helper()
	if s.subject.Count == nil {
		s.unseen = true
		return
	}
	if got := s.subject.Count(s.T, counter); got != want {
		s.Fatalf("counter %s is %d %s, expected %d", counter, got, when, want)
	}
}

// lists expects Recover to return exactly these branches.
func (s *scene) lists(cluster string, want ...participants.Branch) {
	s.Helper()
	if !s.p.Recovers() {
		return
	}
	got, err := s.p.Recover(s.ctx(), cluster)
	if err != nil {
		s.Fatalf("recover: %v", err)
	}
	have := map[string]bool{}
	for _, b := range got {
		if have[b.Name()] {
			s.Errorf("recover lists %s twice", b.Name())
		}
		have[b.Name()] = true
	}
	for _, b := range want {
		if !have[b.Name()] {
			s.Errorf("recover does not list %s, which is prepared", b.Name())
		}
		delete(have, b.Name())
	}
	for name := range have {
		s.Errorf("recover lists %s, which is not prepared in this cluster", name)
	}
	if s.Failed() {
		s.FailNow()
	}
}

// status checks the status of b, if the participant can report it.
func (s *scene) status(b participants.Branch, want participants.Status) {
	s.Helper()
	r, ok := s.p.(participants.StatusReporter)
	if !ok {
		return
	}
	got, err := r.Status(s.ctx(), s.phaseTwo(b))
	if err != nil {
		s.Fatalf("status of %s: %v", b.Name(), err)
	}
	if got != want {
		s.Fatalf("status of %s: got %s, expected %s", b.Name(), got, want)
	}
}
