package fitness_test

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/coordinator"
	ct "github.com/decree-tx/decree/coordinator/internal/coordinatortest"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

const tenants = 500

// tenantServer is a driver for the idle databases of one server.
type tenantServer struct {
	participanttest.Fakes
	tenants map[string]*tenant
	down    atomic.Bool
	checks  atomic.Int64
}

type tenant struct {
	participants.Participant
	server       *tenantServer
	busy, unsafe atomic.Bool
	visits       atomic.Uint64
}

func (*tenantServer) Traits() participants.Traits {
	return participants.Traits{Findings: []string{relaxed.Name}}
}

func (s *tenantServer) Open(ctx context.Context, r participants.Registration, log hclog.Logger) (_ participants.Participant, err error) {
	db := s.tenants[r.Name]
	db.Participant, err = s.Fakes.Open(ctx, r, log)
	return db, err
}

func (d *tenant) Visits() (uint64, bool) { return d.visits.Load(), !d.busy.Load() }

func (*tenant) Capacity() (c participants.Capacity) {
	c.Server.Name = "shared"
	return c
}

func (*tenant) PreparedOnServer(context.Context, string) ([]participants.Branch, error) {
	return nil, nil
}

func (d *tenant) CheckFitness(context.Context) ([]participants.Finding, error) {
	switch d.server.checks.Add(1); {
	case d.server.down.Load():
		return nil, errors.New("connection refused")
	case d.unsafe.Load():
		return []participants.Finding{relaxed}, nil
	}
	return nil, nil
}

// The numbers of new checks are a budget, like those in node/cost_test.go.
func TestRecentChecksOfManyIdleDatabases(t *testing.T) {
	tier.From(t, tier.CI)
	ct.RunWithDriver(t, coordinator.Config{}, false, func(d participants.Driver) participants.Driver { return d }, func(r *ct.Rig) {
		s := &tenantServer{Fakes: participanttest.Fakes{}, tenants: map[string]*tenant{}}
		r.Depose()
		r.Drivers["tenant"] = s
		r.SetLogger(hclog.NewNullLogger())
		for i := range tenants {
			name := fmt.Sprint("t", i)
			s.Fakes[name], s.tenants[name] = participanttest.NewFake(), &tenant{server: s}
			r.Log.Registrations[name] = participants.Registration{Name: name, Driver: "tenant", Config: []byte("{}"), Revision: 1}
		}
		r.Lead()
		checkAll := func(when string, wantNew, wantProblems int) {
			t.Helper()
			before, earlier, problems := s.checks.Load(), 0, 0
			for i := range tenants {
				found, err := r.Coordinator.RecentCheck(context.Background(), fmt.Sprint("t", i))
				if !found.Checked.IsZero() {
					earlier++
				}
				if err != nil || len(found.Findings) > 0 {
					problems++
				}
			}
			if made := int(s.checks.Load() - before); made != wantNew || earlier != tenants-made || problems != wantProblems {
				t.Errorf("%s: %d new checks, %d earlier ones and %d problems, want %d new checks and %d problems", when, made, earlier, problems, wantNew, wantProblems)
			}
		}
		const pause = 5*time.Second + time.Millisecond // It ends between the leader's own checks.
		checkAll("at a new leader", tenants, 0)
		time.Sleep(pause)
		checkAll("when all are idle", 1, 0)

		s.tenants["t1"].busy.Store(true)
		s.tenants["t2"].unsafe.Store(true)
		s.tenants["t2"].visits.Add(1)
		checkAll("with a busy database, and one whose visit is due", 2, 1)
		s.tenants["t1"].busy.Store(false)
		s.tenants["t2"].unsafe.Store(false)
		checkAll("after the repair of a finding", 1, 0)

		s.down.Store(true)
		time.Sleep(pause)
		checkAll("while the server is down", tenants, tenants)
		s.down.Store(false)
		checkAll("after checks that have failed", tenants, 0)
		time.Sleep(15*time.Minute + pause)
		checkAll("when the checks are too old", tenants, 0)
	})
}
