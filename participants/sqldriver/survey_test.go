package sqldriver

import (
	"context"
	"errors"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/participants"
)

// machine is a server in a site.
type machine struct {
	Server
	markRows
	down, refusesWrites, closed, unrelated, loading, full bool
	commit, owed                                          participants.Status
}

func (m *machine) TestWrite(context.Context) error {
	if m.refusesWrites {
		return ErrCannotWrite
	}
	return nil
}

func (m *machine) Restricted(context.Context) (bool, error) { return m.closed, nil }
func (m *machine) IsCopy(context.Context) (bool, error)     { return !m.unrelated, nil }

func (m *machine) CheckLoaded(context.Context) error {
	if m.loading {
		return errors.New("loading")
	}
	return nil
}

func (m *machine) CheckCommits(context.Context, []participants.Branch) ([]participants.Status, error) {
	return []participants.Status{m.commit, m.owed}, nil
}

// site has two servers with the same data, and a leader that uses the old one. A DSN is a list of addresses.
type site struct {
	*Servers
	localLineage
	t         *testing.T
	file      string
	dsns      WorkingDSNs
	stop      func()
	old, next *machine

	running   sync.Mutex // held by the test, except while it waits
	addresses map[string]*machine
	connected bool          // the pool has a connection to the old server
	timeout   time.Duration // of a connection to a server that is down
	surveys   int
	movedTo   string
}

func withSite(t *testing.T, run func(*site)) {
	synctest.Test(t, func(t *testing.T) {
		s := &site{t: t, file: filepath.Join(t.TempDir(), "dsn"), addresses: map[string]*machine{}, stop: func() {}}
		for _, name := range []string{"old", "next"} {
			m := &machine{markRows: markRows{}, commit: participants.StatusCommitted, owed: participants.StatusPrepared}
			m.Server = Server{ID: name, Instance: Fingerprint(name), Location: name, Host: name, Marks: m}
			s.addresses[name] = m
		}
		s.old, s.next = s.addresses["old"], s.addresses["next"]
		s.running.Lock()
		s.edit("old")
		s.newLeader(&s.dsns)
		defer func() { s.stop() }()
		first := s.old.Server
		first.DSN, s.connected = "old", true
		if _, err := s.Admit(t.Context(), first); err != nil {
			t.Fatal(err)
		}
		run(s)
	})
}

func (s *site) reference() participants.Reference { return participants.Reference("file:" + s.file) }

func (s *site) newLeader(memory *WorkingDSNs) {
	s.stop()
	servers := NewServers(participants.Registration{Name: "shop", Lineage: s}, hclog.NewNullLogger(), func() {})
	servers.Hosts, s.Servers, s.connected = s, servers, false
	servers.UseDSN(s.reference(), memory)
	ctx, cancel := context.WithCancel(s.t.Context())
	var watch sync.WaitGroup
	watch.Go(func() { servers.Watch(ctx) })
	s.stop = func() {
		cancel()
		s.await(watch.Wait)
	}
}

func (s *site) await(call func()) {
	s.running.Unlock()
	defer s.running.Lock()
	call()
	synctest.Wait()
}

func (s *site) edit(dsn string) {
	if err := os.WriteFile(s.file, []byte(dsn), 0o600); err != nil {
		s.t.Fatal(err)
	}
}

func (*site) Several() bool                                { return false }
func (*site) Survey(context.Context, bool, func([]Server)) {}

func (s *site) SurveyDSN(ctx context.Context, dsn string, visit func([]Server)) {
	var found []Server
	var delay time.Duration
	s.running.Lock()
	s.surveys++
	for address := range strings.FieldsSeq(dsn) {
		seen := s.addresses[address].Server
		if seen.DSN = dsn; s.addresses[address].down {
			seen, delay = Server{Unusable: errors.New("no answer")}, s.timeout
		} else if s.addresses[address].full {
			seen = Server{Unusable: ErrFull}
		} else if seen.ReadOnly {
			seen.Unusable = errors.New("read-only")
		}
		found = append(found, seen)
	}
	s.running.Unlock()
	if delay > 0 {
		async.Sleep(ctx, delay)
	}
	visit(found)
}

func (s *site) Borrow(_ context.Context, visit func(Server)) bool {
	if s.connected && s.old.down {
		s.ConnectionLost(Generation(s.old.Instance))
	}
	open := s.connected && !s.old.down && s.Recorded(s.old.Server)
	if open {
		visit(s.old.Server)
	}
	return open
}

func (*site) Drain(func([]participants.Branch)) {}

func (*site) Expected() (committed, owed []participants.Branch) {
	return make([]participants.Branch, 1), make([]participants.Branch, 1)
}

func (s *site) Move(_ context.Context, identity string) error {
	s.movedTo = identity
	return nil
}

// want checks the state 15 seconds later: "paused", or the server in use and whether there is a warning.
func (s *site) want(want string) {
	s.t.Helper()
	s.await(func() { time.Sleep(15 * time.Second) })
	record, _ := s.Load()
	known, _ := parseLineage(record)
	got := known.Host
	switch {
	case s.movedTo != "":
		got = "next"
	case s.Paused() != nil:
		got = "paused"
	case s.ServerWarning() != "":
		got += " with a warning"
	}
	if got != want {
		s.t.Fatalf("got %s, want %s; the record is %s, and the problem %v", got, want, record, s.currentRoute().problem)
	}
}

func (s *site) wantDSN(want string) {
	s.t.Helper()
	s.await(func() {
		if got, err := s.DSN(s.t.Context()); got != want || err != nil {
			s.t.Errorf("new connections use %q, %v; want %q", got, err, want)
		}
	})
}

func (s *site) accept(host string) (err error) {
	s.await(func() { err = s.ChooseServer(s.t.Context(), host) })
	return err
}

func (m *machine) become(traits string) {
	for trait := range strings.FieldsSeq(traits) {
		map[string]func(){
			"writable":    func() {},
			"down":        func() { m.down = true },
			"read-only":   func() { m.ReadOnly = true },
			"refusing":    func() { m.refusesWrites = true },
			"loading":     func() { m.loading = true },
			"full":        func() { m.full = true },
			"closed":      func() { m.closed = true },
			"replicating": func() { m.Replicating = true },
			"one-way":     func() { m.Replicating, m.OneWay = true, true },
			"copy":        func() { m.OtherIdentity = "other" },
			"unmarked":    func() { m.OtherIdentity, m.unrelated = "other", true },
			"unrelated":   func() { m.become("unmarked"); m.commit = participants.StatusUnknown },
			"renamed":     func() { m.OtherIdentity = "other/tenant" },
			"behind":      func() { m.commit = participants.StatusAborted },
			"uncommitted": func() { m.commit = participants.StatusPrepared },
			"unprepared":  func() { m.owed = participants.StatusAborted },
		}[trait]()
	}
}

func TestTheThreeQuestionsChooseTheServer(t *testing.T) {
	const stays = "old with a warning"
	for _, c := range [][3]string{
		{"writable", "writable", "paused"},
		{"writable", "copy", "paused"},
		{"writable", "one-way", "paused"},
		{"writable", "down", stays},
		{"writable", "read-only", stays},
		{"writable", "refusing", stays},
		{"writable", "closed", stays},
		{"writable", "unrelated", stays},
		{"read-only", "loading", stays},
		{"closed", "behind", stays},
		{"closed", "closed", "paused"},
		{"closed", "copy", "next"},
		{"refusing", "writable", "next"},
		{"read-only", "behind", "next"},
		{"read-only", "one-way", "next"},
		{"read-only", "replicating behind", stays},
		{"read-only", "replicating uncommitted", stays},
		{"read-only", "copy unprepared", stays},
		{"down", "behind", "next"},
		{"down", "closed", "next"},
		{"down", "replicating", "next"},
		{"down", "copy", "next"},
		{"down", "one-way", "old"},
		{"down", "refusing", "old"},
		{"down", "copy behind", "old"},
		{"down", "unmarked", "next"},
		{"down", "unmarked behind", "old"},
		{"down", "renamed", "old"},
		{"down", "unrelated", "old"},
	} {
		for how, move := range map[string]func(*site){
			"edit":       func(s *site) { s.edit("next") },
			"address":    func(s *site) { s.addresses["old"] = s.next },
			"new leader": func(s *site) { s.edit("next"); s.newLeader(&s.dsns) },
		} {
			t.Run(c[0]+"/"+c[1]+"/"+how, func(t *testing.T) {
				withSite(t, func(s *site) {
					s.old.become(c[0])
					s.next.become(c[1])
					move(s)
					s.want(c[2])
					if c[2] != "next" && len(s.next.markRows) > 0 {
						t.Error("decree wrote to a server that it does not use")
					}
					if stopped := s.Writable() != nil; s.movedTo == "" && stopped != ((s.old.ReadOnly || s.old.closed) && c[2] == stays) {
						t.Errorf("writes are stopped: %t", stopped)
					}
				})
			})
		}
	}
}

func TestAPauseEndsOnceOneServerIsWritableAndNothingIsLost(t *testing.T) {
	for _, c := range []struct{ dsn, old, next, want string }{
		{"next", "down", "", "next"},
		{"next", "read-only", "", "next"},
		{"next", "down", "behind", "paused"},
		{"next", "read-only", "behind", "paused"},
		{"next", "", "read-only", "old with a warning"},
		{"old next", "", "down", "old"},
		{"old next", "read-only", "", "next"},
		{"old next", "down", "", "paused"}, // The primary may be restarting during a drill.
	} {
		t.Run(c.dsn+"/"+c.old+"/"+c.next, func(t *testing.T) {
			withSite(t, func(s *site) {
				s.edit(c.dsn)
				s.want("paused")
				s.old.become(c.old)
				s.next.become(c.next)
				s.want(c.want)
			})
		})
	}
}

func TestLosingSightOfTheOldServerDoesNotEndAPause(t *testing.T) {
	for _, lose := range []func(*site){
		func(s *site) { s.connected = false },
		func(s *site) { s.newLeader(&s.dsns) },
		func(s *site) { s.edit("next"); s.newLeader(&s.dsns) },
	} {
		withSite(t, func(s *site) {
			s.addresses["old"] = s.next
			s.want("paused")
			lose(s)
			s.want("paused")
		})
	}
	withSite(t, func(s *site) {
		s.edit("next")
		s.want("paused")
		s.ConnectionLost(Generation(s.old.Instance))
		s.old.Instance, s.connected = Fingerprint("restarted"), false
		s.want("paused")
	})
}

func TestAConnectionThatBreaksShowsThatTheOldServerHasStopped(t *testing.T) {
	withSite(t, func(s *site) {
		s.addresses["old"] = s.next
		s.want("paused")
		s.old.down = true
		s.want("next")
	})
}

func TestAFrozenDatabaseGetsNoWritesAndFewConnections(t *testing.T) {
	withSite(t, func(s *site) {
		s.old.ReadOnly = true
		s.want("old")
		// Only a session from before the freeze still reaches it.
		s.old.ReadOnly, s.old.closed, s.next.down, s.addresses["old"], s.surveys = false, true, true, s.next, 0
		for range 1000 {
			if s.await(func() { time.Sleep(10 * time.Millisecond) }); s.Writable() == nil {
				t.Fatal("writes have resumed")
			}
		}
		if s.surveys > 21 {
			t.Errorf("%d surveys in ten seconds", s.surveys)
		}
		s.old.closed = false
		if s.want("old with a warning"); s.Writable() != nil {
			t.Error("writes stay stopped after the freeze")
		}
	})
}

func TestAFullServerIsNeitherGoneNorUsable(t *testing.T) {
	withSite(t, func(s *site) {
		s.old.full = true
		s.want("old")
		s.old.full, s.next.full = false, true
		s.edit("next")
		s.want("old with a warning")
		s.wantDSN("old")
		s.old.full, s.connected, s.next.full, s.next.commit = true, false, false, participants.StatusAborted
		s.want("old")
	})
}

func TestALongConnectTimeoutOnlyDelaysAFailover(t *testing.T) {
	withSite(t, func(s *site) {
		s.old.down, s.timeout = true, choiceTimeout+time.Second
		s.edit("old next")
		s.want("old")
		s.want("next")
	})
}

func TestAStrayServerDoesNotTakeOverInALaterOutage(t *testing.T) {
	withSite(t, func(s *site) {
		s.edit("next")
		s.want("paused")
		s.edit("old")
		s.want("old")
		s.old.down, s.addresses["old"] = true, s.next
		s.want("paused")
	})
}

func TestThePrintedCommandTakesEffectOrFails(t *testing.T) {
	for _, dsn := range []string{"next", "old next"} {
		for _, host := range []string{"old", "db $(x)"} {
			withSite(t, func(s *site) {
				s.next.Host, s.next.commit = host, participants.StatusAborted
				s.edit(dsn)
				s.want("paused")
				_, printed, _ := strings.Cut(s.Paused().Error(), "--server ")
				printed = strings.TrimSuffix(printed, " --reason TEXT")
				s.next.refusesWrites = true
				if s.accept("typo") == nil || s.accept(printed) == nil || strings.ContainsAny(printed, " $(") {
					t.Fatalf("a wrong name or an unwritable server was accepted, or %q needs quotes", printed)
				}
				s.next.refusesWrites = false
				if err := errors.Join(s.accept(printed), s.accept(printed), s.Paused()); err != nil || !s.Recorded(s.next.Server) {
					t.Fatalf("accepting %s twice: %v", printed, err)
				}
			})
		}
	}
}

func TestAnOperatorCanStayOnlyWithAServerThatTheDSNLists(t *testing.T) {
	withSite(t, func(s *site) {
		s.edit("next")
		s.want("paused")
		if s.accept("old") == nil {
			t.Error("a server outside the DSN was accepted")
		}
		s.edit("old next")
		if err := s.accept("old"); err != nil {
			t.Fatal(err)
		}
		s.want("old")
	})
}

func TestADSNThatWasEditedAheadCausesNoOutage(t *testing.T) {
	withSite(t, func(s *site) {
		var follower WorkingDSNs
		observe := func() {
			follower.Observe(participants.Registration{Name: "shop", Lineage: s}, s.reference(), strings.TrimSpace)
		}
		s.addresses["typo"] = &machine{down: true}
		s.edit("typo")
		observe()
		s.edit("old")
		observe()
		s.next.down = true
		s.edit("next")
		s.wantDSN("old")
		observe()
		s.newLeader(&follower)
		s.wantDSN("old")
		s.old.Instance = Fingerprint("restarted")
		s.want("old with a warning")
		observe()
		s.newLeader(&follower)
		s.wantDSN("old")

		s.old.ReadOnly, s.next.down, s.next.markRows = true, false, maps.Clone(s.old.markRows)
		s.want("next")
		s.wantDSN("next")
		s.old.ReadOnly = false
		s.edit("old")
		s.want("next with a warning")
	})
}

func TestThePreviousDSNCannotLeadToANewPrimary(t *testing.T) {
	withSite(t, func(s *site) {
		s.addresses["future"] = &machine{down: true}
		s.edit("future")
		s.want("old with a warning")
		s.old.down, s.addresses["old"], s.next.DSN = true, s.next, "old"
		if _, err := s.Admit(s.t.Context(), s.next.Server); err == nil {
			t.Error("a server at the reused address was admitted")
		}
		s.want("old")
		s.wantDSN("future")
	})
}

func TestOneOfManyIdleDatabasesIsSurveyedBeforeItsNextTransaction(t *testing.T) {
	withSite(t, func(s *site) {
		s.share.Expect("old", "")
		s.share.Opened(ServerInfo{})
		for range keptIdle {
			other := s.share.all.Join(new(Servers), func() bool { return false })
			other.Expect("old", "")
			defer other.Close()
		}
		s.addresses["old"] = s.next
		s.want("old")
		s.await(func() {
			if err := s.Ready(s.t.Context()); !errors.Is(err, ErrTwoPrimaries) {
				t.Errorf("the first transaction got %v", err)
			}
		})
	})
}

func TestMarkThatADumpRemovedIsWrittenAgainOnlyOnThePrimary(t *testing.T) {
	withSite(t, func(s *site) {
		s.old.down = true
		s.edit("next")
		s.want("next")
		marks := maps.Clone(s.next.markRows)
		if len(marks) == 0 {
			s.t.Fatal("the failover left no mark")
		}

		// A proxy has moved a connection to the former primary.
		s.await(func() { s.RestoreMark(s.t.Context(), s.old) })
		if len(s.old.markRows) > 0 {
			s.t.Fatalf("the former primary has the marks %v", s.old.markRows)
		}

		// While the dump is loading, a mark could collide with the dump's own.
		clear(s.next.markRows)
		s.want("next")
		if len(s.next.markRows) > 0 {
			s.t.Fatalf("a regular survey wrote %v", s.next.markRows)
		}
		s.await(func() { s.RestoreMark(s.t.Context(), s.next) })
		if !maps.Equal(s.next.markRows, marks) {
			s.t.Fatalf("the primary has the marks %v, want %v", s.next.markRows, marks)
		}

		surveys := s.surveys
		s.await(func() { s.RestoreMark(s.t.Context(), s.next) })
		if s.surveys != surveys {
			s.t.Error("a mark that is there caused a survey")
		}

		s.next.Instance = Fingerprint("restarted")
		if _, err := s.Admit(s.t.Context(), s.next.Server); err != nil {
			s.t.Errorf("after a restart: %v", err)
		}
	})
}
