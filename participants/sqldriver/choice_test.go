package sqldriver

import (
	"context"
	"errors"
	"maps"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/participants"
)

// testServer is a server whose state a test sets.
type testServer struct {
	Server
	markRows
	is participants.PrimaryState
}

func (s *testServer) PrimaryState(_ context.Context, key string) participants.PrimaryState {
	if s.is == participants.PrimaryConfirmed {
		s.markRows[key] = true
	}
	return s.is
}

// copyTo returns a writable server at a location, with the rows that s has now.
func (s *testServer) copyTo(location, id string) *testServer {
	c := &testServer{markRows: maps.Clone(s.markRows), is: participants.PrimaryWritable}
	c.Server = Server{ID: id, Instance: Fingerprint(s.Instance, location), Location: location, Marks: c}
	return c
}

// testDatabase has a recorded primary, to which it keeps a connection open.
type testDatabase struct {
	*Servers
	t       *testing.T
	lineage *recordedLineage
	primary *testServer
}

func newTestDatabase(t *testing.T) *testDatabase {
	d := &testDatabase{t: t, lineage: new(recordedLineage), primary: (&testServer{markRows: markRows{}}).copyTo("first", "1")}
	d.Servers = NewServers(participants.Registration{Name: "shop", Lineage: d.lineage}, hclog.NewNullLogger(), func() {})
	d.Hosts = d
	d.find(nil, d.primary, d.primary)
	return d
}

func (*testDatabase) Several() bool                                { return false }
func (*testDatabase) Survey(context.Context, bool, func([]Server)) {}

func (d *testDatabase) Borrow(_ context.Context, visit func(Server)) bool {
	if d.primary.is > participants.PrimaryBusy {
		visit(d.primary.Server)
	}
	return d.primary.is != participants.PrimaryUnreachable
}

// find reports some servers as the result of a survey, and checks which one is recorded afterwards.
func (d *testDatabase) find(wantErr error, want *testServer, found ...*testServer) {
	d.t.Helper()
	var servers []Server
	for _, s := range found {
		servers = append(servers, s.Server)
	}
	if err := d.choose(d.t.Context(), servers, true); !errors.Is(err, wantErr) || !d.Recorded(want.Server) {
		d.t.Fatalf("got %v and the record %s, want %v and the server at %q", err, d.lineage.record, wantErr, want.Location)
	}
	if paused := d.Paused() != nil; paused != errors.Is(wantErr, ErrTwoPrimaries) {
		d.t.Fatalf("paused is %t after %v", paused, wantErr)
	}
}

func TestARivalTakesOverOnlyOnEvidence(t *testing.T) {
	// The columns are a rival that is blocked, writable and confirmed.
	for recorded, results := range map[participants.PrimaryState][3]string{
		participants.PrimaryUnreachable: {"move", "move", "move"},
		participants.PrimaryReadOnly:    {"move", "move", "move"},
		participants.PrimaryBlocked:     {"pause", "pause", "move"},
		participants.PrimaryWritable:    {"pause", "pause", "pause"},
		participants.PrimaryConfirmed:   {"stay", "stay", "pause"},
	} {
		for column, result := range results {
			for _, id := range []string{"1", "2"} {
				synctest.Test(t, func(t *testing.T) {
					d := newTestDatabase(t)
					other := d.primary.copyTo("second", id)
					d.primary.is, other.is = recorded, participants.PrimaryBlocked+participants.PrimaryState(column)
					t.Logf("recorded %d, rival %d with ID %s", recorded, other.is, id)
					switch result {
					case "move":
						d.find(nil, other, other)
						d.find(ErrFormerPrimary, other, d.primary.copyTo("first", "1"))
					case "pause":
						d.find(ErrTwoPrimaries, d.primary, other)
					case "stay":
						d.find(ErrTwoPrimaries, d.primary, other) // The DSN may have been moved on purpose.
						d.find(nil, d.primary, d.primary, other)
						d.primary.is = participants.PrimaryUnreachable
						d.find(ErrFormerPrimary, d.primary, other)
						standby := d.primary.copyTo("third", id)
						d.find(nil, standby, other, standby)
					}
				})
			}
		}
	}
}

func TestAnOutageDoesNotSettleADispute(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newTestDatabase(t)
		drill := d.primary.copyTo("drill", "2")
		d.find(ErrTwoPrimaries, d.primary, d.primary, drill)
		d.lineage.accept = true // which does not say which one
		d.find(ErrTwoPrimaries, d.primary, d.primary, drill)
		d.primary.is = participants.PrimaryUnreachable
		d.find(ErrTwoPrimaries, d.primary, drill)
		restarted := d.primary.copyTo("first", "1")
		d.find(nil, restarted, restarted)
		d.find(ErrTwoPrimaries, restarted, drill)
		if d.lineage.failovers != 0 {
			t.Errorf("%d failovers were recorded", d.lineage.failovers)
		}
		d.lineage.accept = true
		d.find(nil, drill, drill)
	})
}

func TestAFailoverAfterADrillNeedsNoOperator(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newTestDatabase(t)
		d.find(ErrTwoPrimaries, d.primary, d.primary, d.primary.copyTo("drill", "2"))
		d.find(nil, d.primary, d.primary)
		d.primary.is = participants.PrimaryUnreachable
		one, another := d.primary.copyTo("second", "2"), d.primary.copyTo("third", "2")
		d.find(nil, one, one, one)
		d.find(ErrFormerPrimary, one, another)
	})
}

func TestARecordOfLevel14IsExtendedWithoutAFailover(t *testing.T) {
	d := newTestDatabase(t)
	former := d.primary.copyTo("former", "0")
	d.lineage.record, d.primary.markRows["m"] = `{"id":"1","mark":"m","former":["0"]}`, true
	d.find(nil, d.primary, d.primary)
	d.find(ErrFormerPrimary, d.primary, former)
	if d.lineage.failovers != 0 {
		t.Errorf("%d failovers were recorded", d.lineage.failovers)
	}
}

// secondName is the lineage of a new participant beside an existing one.
type secondName struct {
	unshared
	first string
}

func (secondName) PrimaryState(context.Context, string) participants.PrimaryState {
	return participants.PrimaryWritable
}

func (l secondName) Others() []participants.OtherLineage {
	return []participants.OtherLineage{{Participant: "shop", Record: l.first}}
}

func TestANewNameCanUseACloneButNotAFormerPrimary(t *testing.T) {
	d := newTestDatabase(t)
	next := d.primary.copyTo("second", "2")
	d.primary.is = participants.PrimaryReadOnly
	d.find(nil, next, next)
	for s, want := range map[*testServer]error{next: nil, next.copyTo("clone", "3"): nil, d.primary: ErrFormerPrimary} {
		store := secondName{unshared{new(localLineage)}, d.lineage.record}
		_, err := NewServers(participants.Registration{Name: "audit", Lineage: store}, hclog.NewNullLogger(), func() {}).Admit(t.Context(), s.Server)
		if record, _ := store.Load(); !errors.Is(err, want) || (record == store.first) != (s == next) {
			t.Errorf("the server at %q: got %v and the record %s", s.Location, err, record)
		}
	}
}

func TestNeighborsShareTheServerOrHaveYetToFollowAFailover(t *testing.T) {
	const before, after, elsewhere = `{"id":"1"}`, `{"id":"2","former":["1"]}`, `{"id":"3"}`
	for records, want := range map[[2]string]int{{after, after}: 1, {before, after}: 1, {after, before}: 1, {after, elsewhere}: 0} {
		store := secondName{unshared{&localLineage{record: records[0]}}, records[1]}
		if got := NewServers(participants.Registration{Lineage: store}, hclog.NewNullLogger(), func() {}).Neighbors(); len(got) != want {
			t.Errorf("%s has the neighbors %v, want %d", records[0], got, want)
		}
	}
}

func TestAPauseIsPassedOnByANameThatReachesNoServer(t *testing.T) {
	d := newTestDatabase(t)
	store := &secondName{unshared{d.lineage}, d.lineage.record}
	audit := NewServers(participants.Registration{Name: "audit", Lineage: store}, hclog.NewNullLogger(), func() {})
	if _, err := audit.Admit(t.Context(), d.primary.copyTo("drill", "2").Server); !errors.Is(err, ErrTwoPrimaries) || d.Paused() == nil {
		t.Fatalf("got %v while the other name reaches the primary, and the record is %s", err, d.lineage.record)
	}
	store.first = d.lineage.record
	err := audit.choose(t.Context(), nil, true)
	if known, _ := parseLineage(d.lineage.record); err != nil || known.PausedBy != "shop" {
		t.Fatalf("got %v and the record %s", err, d.lineage.record)
	}
	d.find(nil, d.primary, d.primary)
}

func TestBusyConnectionsDoNotCountAsAnOutageAtFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newTestDatabase(t)
		other := d.primary.copyTo("second", "2")
		d.primary.is = participants.PrimaryBusy
		if _, err := d.Admit(t.Context(), other.Server); err == nil || !d.Recorded(d.primary.Server) {
			t.Fatalf("got %v and the record %s", err, d.lineage.record)
		}
		time.Sleep(busyLimit)
		d.find(nil, other, other)
	})
}

func TestARestartEndsAPauseUnlessTheRivalLookedTheSame(t *testing.T) {
	for _, location := range []string{"first", "second"} {
		d := newTestDatabase(t)
		other := d.primary.copyTo(location, "1")
		d.find(ErrTwoPrimaries, d.primary, other)
		d.primary.is = participants.PrimaryUnreachable
		if restarted := other.copyTo("first", "1"); location == "first" {
			d.find(ErrTwoPrimaries, d.primary, restarted)
		} else {
			d.find(nil, restarted, restarted)
		}
	}
}
