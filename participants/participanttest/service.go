package participanttest

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// Service describes a participant that runs in its own process and may be
// written in any language. Only Open and Effect are required. Checks that
// depend on another field are skipped if it is not set. The payload functions
// have the same meaning as in [Subject].
type Service struct {
	// Open returns a new connection to the service.
	Open       func(ctx context.Context) (participants.Participant, error)
	Effect     func(counter string) []byte
	WithResult func(counter string) []byte
	Refused    []byte
	ReadOnly   []byte
	// Count reads a counter directly, bypassing the participant protocol.
	Count func(ctx context.Context, counter string) (int, error)
	// Crash kills the service and restarts it with the same data.
	Crash func(ctx context.Context) error

	// Only restricts the run to checks whose names contain these words.
	Only string
}

// Mistake is the error for a service that does not behave as its [Service]
// description says. [Examine] stops in that case, because every check would
// fail.
type Mistake struct {
	Field string // the field of Service to correct
	Err   error
}

func (m *Mistake) Error() string { return m.Field + ": " + m.Err.Error() }
func (m *Mistake) Unwrap() error { return m.Err }

// State is the result of a check.
type State string

// The possible results of a check.
const (
	Kept      State = "kept"
	InPart    State = "kept in part" // the responses were correct, but the effects could not be observed
	NotTested State = "not tested"
	Broken    State = "broken"
)

// Finding is the report of [Examine] on one check.
type Finding struct {
	Promise  string     `json:"promise"`
	State    State      `json:"state"`
	Missing  string     `json:"missing,omitempty"`  // the Service field needed to run the check in full
	Reason   string     `json:"reason,omitempty"`   // why the check was skipped, if no field would enable it
	Problems []string   `json:"problems,omitempty"` // what went wrong
	Cost     string     `json:"cost,omitempty"`     // how the failure would affect users
	Last     []Exchange `json:"last,omitempty"`     // the exchanges that led up to the failure
}

const (
	// maxExchanges is the number of exchanges that are shown for a failed check.
	maxExchanges = 6
	// probeTimeout is the timeout for calls that only check that a service is up. It is short
	// because a user is waiting at a terminal.
	probeTimeout = 10 * time.Second
)

// examination is one run of the suite over a service.
type examination struct {
	Service
	p             participants.Participant
	reportsStatus bool // the service supports Status
	conflicts     bool // two changes to one counter conflict
}

// Examine checks a running service against the participant contract, as [Run]
// does for a driver, and calls found with the result of each check. It omits
// checks that apply only to databases. It finishes any branches that the checks
// leave prepared, but counters and finished branches remain in the service.
//
// Examine returns an error if it cannot start or continue. A [*Mistake] names
// the field of s to correct.
func Examine(ctx context.Context, s Service, found func(Finding)) error {
	chosen, err := choose(s.Only)
	if err != nil {
		return err
	}
	x := &examination{Service: s}
	if x.p, err = x.connect(ctx); err != nil {
		return err
	}
	defer x.p.Close()
	err = x.probeService(ctx)
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	if err != nil {
		return err
	}
	for _, p := range chosen {
		f, relevant := x.examine(ctx, p)
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		if !relevant {
			continue
		}
		found(f)
		if f.State != Broken {
			continue
		}
		if err := x.answers(ctx, probeTimeout); err != nil {
			return fmt.Errorf("the service stopped responding: %w", err)
		}
	}
	return nil
}

// choose returns the checks that apply to a service and match only. Manual intervention and
// participant restarts can be tested only for drivers.
func choose(only string) ([]promise, error) {
	all := slices.Concat(prepareChecks, resultChecks, workFailureChecks, decisionChecks, crashChecks, fenceChecks, concurrencyChecks, disconnectChecks, failoverChecks)
	chosen := slices.DeleteFunc(all, func(p promise) bool { return !strings.Contains(words(p.name), strings.ToLower(only)) })
	if len(chosen) == 0 {
		return nil, mistaken("Only", "no promise matches %q", only)
	}
	return chosen, nil
}

// connect opens the service and finds out whether it lists its branches.
func (x *examination) connect(ctx context.Context) (participants.Participant, error) {
	p, err := x.Open(ctx)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	if _, err := p.Recover(ctx, "c"+randomName()); err != nil && !errors.Is(err, errors.ErrUnsupported) {
		p.Close()
		return nil, err
	}
	return p, nil
}

// answers waits up to atMost for the service to complete a call.
func (x *examination) answers(ctx context.Context, atMost time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, atMost)
	defer cancel()
	unknown := participants.Branch{Cluster: "c" + randomName(), TxID: NewTxID(txn.Time(time.Now().UnixNano())), Number: 1, Epoch: 1}
	return retryDelivery(ctx, x.p.Abort, unknown)
}

// examine runs one check. relevant is false if the check needs a feature that no Service can have.
func (x *examination) examine(ctx context.Context, p promise) (f Finding, relevant bool) {
	f = Finding{Promise: words(p.name), State: Kept}
	a, s, calls := x.attempt(ctx, p.keep)
	switch {
	case len(a.problems) > 0:
		f.State, f.Problems, f.Cost, f.Last = Broken, a.problems, p.cost, calls.relevantExchanges(a.problems[0], maxExchanges)
	case s.lacks == "Conflicts":
		f.State, f.Reason = NotTested, "the service allows two branches to change the same counter concurrently"
	case s.lacks != "":
		f.State, f.Missing = NotTested, s.lacks
		return f, s.lacks == "WithResult" || s.lacks == "Refused" || s.lacks == "ReadOnly" || s.lacks == "Crash"
	case a.skipped != "":
		f.State, f.Reason = NotTested, a.skipped
	case s.unseen:
		f.State, f.Missing = InPart, "Count"
	}
	return f, true
}

// attempt runs a check against the service, and finishes any branches that it leaves prepared.
func (x *examination) attempt(ctx context.Context, play func(*scene)) (*attempt, *scene, *journal) {
	a, calls := newAttempt(ctx), &journal{}
	s := newScene(a, x.subject(a, calls))
	a.run(func() { play(s) })
	ending, cancel := context.WithTimeout(context.WithoutCancel(ctx), probeTimeout)
	defer cancel()
	calls.settle(ending, x.p)
	return a, s, calls
}

// subject adapts the service to a Subject.
func (x *examination) subject(a *attempt, calls *journal) *Subject {
	p := x.recorded(x.p, calls)
	s := &Subject{
		Participant: p,
		Effect:      x.Effect,
		WithResult:  x.WithResult,
		Conflicts:   x.conflicts,
		Second: func(*testing.T) participants.Participant {
			second, err := x.connect(a.ctx)
			if err != nil {
				a.Fatalf("open a second connection: %v", err)
			}
			a.Cleanup(func() { second.Close() })
			return x.recorded(second, calls)
		},
		Cut: func(_ *testing.T, arrives bool) participants.Participant {
			return &severed{Participant: p, arrives: arrives}
		},
	}
	if x.Refused != nil {
		s.Refused = func() []byte { return x.Refused }
	}
	if x.ReadOnly != nil {
		s.ReadOnly = func() []byte { return x.ReadOnly }
	}
	if x.Count != nil {
		s.Count = func(_ *testing.T, counter string) int {
			n, err := x.Count(a.ctx, counter)
			if err != nil {
				a.Fatalf("count %s: %v", counter, err)
			}
			calls.add(Exchange{Operation: "count", Payload: counter, Answer: strconv.Itoa(n)})
			return n
		}
	}
	if x.Crash != nil {
		s.Crash = func(*testing.T) participants.Participant {
			err := x.Crash(a.ctx)
			if err == nil {
				err = x.answers(a.ctx, callTimeout)
			}
			if err != nil {
				a.Fatalf("the service did not come back after the crash: %v", err)
			}
			calls.add(Exchange{Operation: "crash", Answer: "restarted"})
			return p
		}
	}
	return s
}

func (x *examination) recorded(p participants.Participant, calls *journal) participants.Participant {
	r := recorder{p, calls}
	if reporter, ok := p.(participants.StatusReporter); ok && x.reportsStatus {
		return statusRecorder{r, reporter}
	}
	return r
}

// severed is a participant whose connection breaks at its first prepare.
type severed struct {
	participants.Participant
	arrives bool
	broken  bool
}

// Prepare implements participants.Participant.
func (p *severed) Prepare(ctx context.Context, b participants.Branch) (participants.Vote, error) {
	if p.broken {
		return p.Participant.Prepare(ctx, b)
	}
	p.broken = true
	if p.arrives {
		p.Participant.Prepare(ctx, b) // its answer is lost
	}
	return participants.Vote{}, ErrCut
}

var nameParts = regexp.MustCompile(`TxID|[A-Z][a-z]*`)

// words splits a check's CamelCase name into lower-case words.
func words(name string) string {
	return strings.ToLower(strings.Join(nameParts.FindAllString(name, -1), " "))
}
