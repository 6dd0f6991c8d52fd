package sqldriver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/participants"
)

var (
	// ErrFormerPrimary is wrapped by the error for a server that must not replace the one that decree
	// used last.
	ErrFormerPrimary = errors.New("the server is not the current primary")
	// ErrTwoPrimaries is wrapped by the errors of a database that waits for an operator to choose a server.
	ErrTwoPrimaries = errors.New("two servers are writable, or were at the same time, and decree cannot determine which is the primary")
	// ErrMarksLocked is wrapped by the error of [Marks] that has given up waiting for a lock on the marker table.
	ErrMarksLocked = errors.New("another session has locked the marker table, or is waiting to lock it")
)

// Generation identifies the period in which one server process is the primary.
type Generation string

// Servers decides which of a database's servers a participant may use. The rules are in choice.go. It
// is safe for concurrent use.
type Servers struct {
	// Hosts is set before the first call, and then Watch must be running. If it is nil, a server that is
	// not passed to Admit counts as unreachable.
	Hosts Hosts

	// Set once by NewServers.
	participant, identity string
	store                 participants.SharedLineage
	movable               participants.MovableLineage // nil outside a cluster
	log                   hclog.Logger
	failedOver            func()
	changing              chan struct{} // held during a choice
	surveyWanted          chan struct{}

	share *Share // replaced by Budgets.Join

	// Set once by UseDSN.
	secret participants.Reference
	memory *WorkingDSNs

	// Guarded by changing.
	busySince   time.Time // when the recorded primary was first found busy
	primarySeen time.Time // when a choice last found the recorded primary running
	rivalSeen   time.Time // when the DSN last led to a second writable server

	mu    sync.Mutex
	route route // guarded by mu

	admitted   atomic.Pointer[Generation] // of the latest connection
	nextSurvey atomic.Pointer[survey]     // has not begun yet
	lost       atomic.Bool                // a connection to the recorded primary has failed since one last answered
	tenure     atomic.Pointer[tenure]     // ends when admitted changes
	fenced     atomic.Bool                // the recorded primary was read-only when it was last examined
	refusing   atomic.Bool                // the last survey found a writable server that is not the primary
	markLost   atomic.Bool                // the next survey must write the recorded primary's mark again
}

// NewServers uses the registration's Lineage, or memory if it has none. failedOver is called when
// another server may have taken over, so that the driver can drop what it has cached.
func NewServers(r participants.Registration, log hclog.Logger, failedOver func()) *Servers {
	if r.Lineage == nil {
		r.Lineage = new(localLineage)
	}
	store, shared := r.Lineage.(participants.SharedLineage)
	if !shared {
		store = unshared{r.Lineage}
	}
	s := &Servers{
		participant: r.Name, identity: r.Identity, store: store, log: log, failedOver: failedOver,
		changing: make(chan struct{}, 1), surveyWanted: make(chan struct{}, 1),
	}
	s.movable, _ = r.Lineage.(participants.MovableLineage)
	s.primarySeen, s.rivalSeen = time.Now(), time.Now()
	s.tenure.Store(newTenure())
	s.nextSurvey.Store(&survey{done: make(chan struct{})})
	new(Budgets).Join(s, func() bool { return false })
	return s
}

// Current reports whether a connection that was admitted in a generation may still be used. Ask
// before each use.
func (s *Servers) Current(g Generation) bool {
	record, _ := s.store.Load()
	return generationOf(record) == g
}

// tenure is the time during which new connections belong to one generation.
type tenure struct {
	ctx context.Context
	end context.CancelFunc
}

func newTenure() *tenure {
	ctx, end := context.WithCancel(context.Background())
	return &tenure{ctx, end}
}

// OnReplaced calls interrupt on a new goroutine if another server replaces that of a generation before stop is called.
// A former primary may never answer, for example because it waits for the standby that was promoted.
func (s *Servers) OnReplaced(g Generation, interrupt func()) (stop func() bool) {
	return context.AfterFunc(s.tenure.Load().ctx, func() {
		if !s.Current(g) {
			interrupt()
		}
	})
}

func (s *Servers) known() (lineage, error) {
	record, _ := s.store.Load()
	return parseLineage(record)
}

// Recorded reports whether a server is the one in the record.
func (s *Servers) Recorded(seen Server) bool {
	known, err := s.known()
	return err == nil && seen.ID != "" && known.ID == seen.ID && known.Instance == seen.Instance && seen.OtherIdentity == ""
}

// Paused returns an error that wraps [ErrTwoPrimaries] while the primary is in dispute. The driver must
// then accept no vote, read or check of commits. It still ends prepared branches, to free their locks.
func (s *Servers) Paused() error {
	record, _ := s.store.Load()
	if !strings.Contains(record, `"paused_by"`) { // every prepare asks, so avoid parsing
		return nil
	}
	known, err := parseLineage(record)
	return cmp.Or(err, known.twoPrimaries(known.PausedBy))
}

// Writable returns an error while the primary is read-only. The driver must then prepare no write. A privileged login
// or an older session could still commit one, which the next primary might never receive.
func (s *Servers) Writable() error {
	if !s.fenced.Load() {
		return nil
	}
	s.suggestSurvey()
	if problem := s.currentRoute().problem; problem != nil {
		return fmt.Errorf("the server in use is read-only, and the DSN leads to no successor yet: %w", problem)
	}
	return errors.New("the server is read-only: make it writable, or point the DSN at the new primary")
}

// Findings reports whether the DSN also lists a writable server that decree refuses.
func (s *Servers) Findings() []participants.Finding {
	if !s.refusing.Load() {
		return nil
	}
	return []participants.Finding{{Name: SecondPrimary, Latent: true, Detail: "the DSN lists a writable server that is not the primary. " +
		"decree does not use it, but applications might: stop it, or rebuild it as a standby"}}
}

// Admit checks the writable server of a new connection, and records it if it has taken over. If the
// server must not be used, the error wraps [ErrFormerPrimary] or [ErrTwoPrimaries].
func (s *Servers) Admit(ctx context.Context, seen Server) (Generation, error) {
	var refusal error
	previous := slices.Contains(s.previousDSNs(), seen.DSN)
	switch _, accept := s.store.Load(); {
	case previous && !s.Recorded(seen): // Only the current DSN can lead to a new primary.
		s.RequestSurvey()
		return "", errors.New("the previous DSN no longer leads to the server in use")
	case !previous && (accept || !s.Recorded(seen)):
		refusal = s.consider(ctx, seen)
	}
	record, _ := s.store.Load()
	known, err := parseLineage(record)
	if err != nil {
		return "", err
	}
	_, err = known.checkHistory(ctx, seen, s.participant)
	switch {
	case known.ID != seen.ID || known.Instance != seen.Instance:
		return "", cmp.Or(refusal, err, known.notPrimary(s.participant, seen, "another server is in use"))
	case errors.Is(err, ErrFormerPrimary) && seen.Instance != "":
		// This is certainly the primary. Its mark is in another participant's schema, or a restore removed it.
		s.rewriteMark(ctx, seen)
	case errors.Is(err, ErrMarksLocked) && seen.Instance != "":
		// It would be admitted with or without its mark. A rebuild of the table may be waiting for a prepared branch, which
		// this connection has to finish.
	case err != nil:
		return "", err
	}
	if !previous {
		s.reached(seen.DSN)
	}
	generation := generationOf(record)
	if last := s.admitted.Swap(&generation); last != nil && *last != generation {
		s.fenced.Store(false)
		s.failedOver()
		s.tenure.Swap(newTenure()).end()
	}
	return generation, nil
}

// RestoreMark gives the recorded primary its mark again if a connection to it finds none. Call it when a commit is
// missing and no dump is being loaded. An old dump removes the mark too, and without it the server would be refused
// after its next restart. It may wait a second for a survey, which does the write on a new connection, because a proxy
// may have moved the caller's connection to another server.
func (s *Servers) RestoreMark(ctx context.Context, marks Marks) {
	known, err := s.known()
	if err != nil || known.Mark == "" {
		return
	}
	if marked, err := marks.HasMark(ctx, known.Mark); err == nil && !marked {
		s.markLost.Store(true)
		s.refresh(ctx, callWait)
	}
}

// rewriteMark writes the record's mark, if a new connection has certainly reached the recorded primary.
func (s *Servers) rewriteMark(ctx context.Context, seen Server) {
	known, err := s.known()
	if err != nil || seen.Instance == "" || seen.Instance != known.Instance {
		return
	}
	if err := seen.Marks.WriteMark(ctx, known.Mark); err != nil {
		s.log.Debug("cannot mark the primary; the next connection will retry", "error", err)
	}
}

// consider makes a choice that includes a server which is not the recorded one.
func (s *Servers) consider(ctx context.Context, seen Server) error {
	if s.Hosts == nil || !s.Hosts.Several() {
		err := s.choose(ctx, []Server{seen}, false)
		if err != nil {
			s.suggestSurvey() // which is not limited by the connection's timeout
		}
		return err
	}
	return s.awaitSurvey(ctx)
}
