package postgres

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/marker"
	"github.com/decree-tx/decree/participants/sqldriver"
)

// closeTimeout bounds how long Close waits for the server to take leave of its
// connections: a node that gives up leadership must not wait for a server that
// hangs.
const closeTimeout = time.Second

// Driver opens PostgreSQL databases. Its registrations carry a [Config].
type Driver struct{}

var (
	_ participants.Driver        = Driver{}
	_ participants.WarningProber = Driver{}
	_ participants.ResultsDriver = Driver{}
)

// Check implements participants.Driver.
func (Driver) Check(config []byte) error {
	_, err := parseConfig(config)
	return err
}

// NamesResults implements participants.ResultsDriver.
func (Driver) NamesResults(config []byte) bool {
	c, err := parseConfig(config)
	return err == nil && c.NamesResults()
}

// Open implements participants.Driver. It does not wait for the database: what
// keeps that from taking part is looked for in the background, and logged until it
// is gone.
func (Driver) Open(_ context.Context, r participants.Registration, log hclog.Logger) (participants.Participant, error) {
	cfg, err := parseConfig(r.Config)
	if err != nil {
		return nil, err
	}
	p, err := newParticipant(r, cfg, log)
	if err != nil {
		return nil, err
	}
	p.work.Go(func() { sqldriver.UntilFit(p.ctx, log, p.inspect) })
	p.work.Go(p.housekeep)
	return p, nil
}

// participant is one open database. All its methods may be called from many
// goroutines at once.
type participant struct {
	// set once
	registration participants.Registration
	cfg          Config
	sql          marker.Postgres
	checked      map[string]string // forms of the catalogue's statements, by their names
	log          hclog.Logger
	alarm        *alarm
	pool         *pgxpool.Pool
	sessionGate  *sqldriver.Gate // bounds all callers to the connections that the server allows
	// prepareGate bounds the connections of prepares: what they leave is for commits and
	// aborts, which free the locks that prepares wait for.
	prepareGate *sqldriver.Gate
	slotFreed   chan struct{} // wakes one branch that waits for a prepared-transaction slot
	fences      *sqldriver.Fences
	stop        context.CancelFunc
	ctx         context.Context // until Close
	work        sync.WaitGroup  // background work

	prepares  sqldriver.Prepares
	open      atomic.Int64 // connections in the pool
	preparing atomic.Int64 // those of them that run a branch's statements
	fit       atomic.Bool  // the database was seen to be fit once
}

var _ interface {
	participants.Participant
	participants.StatusReporter
} = (*participant)(nil)

func newParticipant(r participants.Registration, cfg Config, log hclog.Logger) (*participant, error) {
	sql, err := marker.NewPostgres(cfg.Schema)
	if err != nil {
		return nil, err
	}
	p := &participant{
		registration: r,
		cfg:          cfg,
		sql:          sql,
		checked:      checkedStatements(cfg.Catalogue),
		sessionGate:  sqldriver.NewGate(cfg.MaxConnections),
		prepareGate:  sqldriver.NewGate(cfg.MaxConnections - reserved(cfg.MaxConnections)),
		slotFreed:    make(chan struct{}),
		log:          log,
		alarm:        &alarm{log: log},
	}
	p.fences = sqldriver.NewFences(log, p.raiseFence)
	p.ctx, p.stop = context.WithCancel(context.Background())
	p.pool, err = p.newPool(context.Background())
	return p, err
}

// reserved is how many of so many connections prepares leave to commits and aborts,
// which take any other that is free as well. They wait for nobody's locks, so that few
// do for all.
func reserved(connections int) int { return max(1, connections/8) }

// Recovers implements participants.Participant: true once the database was seen to
// be fit. Its list of prepared transactions is complete by nature.
func (p *participant) Recovers() bool { return p.fit.Load() }

// Close implements participants.Participant. It waits for what goes on in the
// background, and a second for the connections.
func (p *participant) Close() error {
	p.stop()
	p.work.Wait()
	closed := make(chan struct{})
	go func() {
		defer close(closed)
		p.pool.Close()
	}()
	select {
	case <-closed:
		return nil
	case <-time.After(closeTimeout):
		return errors.New("the server takes long to close the connections; they are left to it")
	}
}
