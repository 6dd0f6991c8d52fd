// Package bench measures a decree cluster's latency and throughput as clients see them, and the
// resources that a transaction uses.
//
// It generates and times the load, and can start its own cluster. It reaches the cluster through
// transport/client, as a user would. It does not instrument the nodes, and reads their counters
// over the API.
package bench

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/transport/client"
)

// bench is one run.
type bench struct {
	cfg     Config
	cluster *cluster
	report  *Report
	total   *counted // all results of the measured loads, including their warm-ups
}

// Run measures what the configuration asks for. It leaves nothing running.
func Run(ctx context.Context, cfg Config) (*Report, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	b := &bench{cfg: cfg, total: newCounted(), report: &Report{Version: cfg.Version, Started: time.Now(), Setting: setting(cfg)}}
	var err error
	switch {
	case cfg.HotFor > 0:
		err = b.onEachCluster(ctx, b.burst)
	case cfg.failover():
		err = b.onEachCluster(ctx, b.failover)
	default:
		err = b.onCluster(ctx, b.ramp)
	}
	return b.report, err
}

// onEachCluster runs each round on a new cluster, for rounds that leave the cluster changed.
func (b *bench) onEachCluster(ctx context.Context, round func(context.Context) error) error {
	for range b.cfg.Rounds {
		if err := b.onCluster(ctx, round); err != nil {
			return err
		}
	}
	return nil
}

// onCluster starts a cluster, calls measure, and stops the cluster.
func (b *bench) onCluster(ctx context.Context, measure func(context.Context) error) (err error) {
	if len(b.cfg.Endpoints) == 0 {
		b.say("starting %d nodes and %d %s participants", b.cfg.Groups*b.cfg.Nodes, b.cfg.ParticipantsCount, b.cfg.Participants)
	}
	b.cluster, err = startCluster(ctx, b.cfg)
	defer func() { err = errors.Join(err, b.cluster.close()) }()
	if err != nil {
		return err
	}
	if err := b.describe(ctx); err != nil {
		return err
	}
	if b.cluster.external != nil && b.cfg.OnLoad != nil {
		b.cfg.OnLoad()
	}
	if err := measure(ctx); err != nil || b.cluster.ledgers == nil {
		return err
	}
	if err := b.cluster.ledgers.audit(ctx); err != nil {
		return err
	}
	b.say("audit: the balances match %s commits, and nothing is left prepared", Thousands(float64(b.cluster.ledgers.committed.Load())))
	return nil
}

// describe records the machine's description in the report.
func (b *bench) describe(ctx context.Context) error {
	dir := os.TempDir()
	if b.cluster.supervisor != nil {
		dir = b.cluster.supervisor.Dir()
	}
	var err error
	if b.report.Machine, err = describeMachine(dir); err != nil {
		return err
	}
	if b.cluster.supervisor == nil {
		return nil
	}
	if b.report.Machine.FileSystem == "tmpfs" {
		b.say("WARNING: %s is in memory (tmpfs), where fsync does nothing; set --dir to a directory on a disk", dir)
	}
	if b.cluster.ledgers != nil {
		return b.warnOfDatabasesInMemory()
	}
	b.report.Machine.RoundTripMicros, err = measureRoundTrip(ctx, b.cluster.participant)
	return err
}

// warnOfDatabasesInMemory checks the temporary directory. The database servers always keep their
// data there, because their socket paths must be short and reachable by the servers' own user.
func (b *bench) warnOfDatabasesInMemory() (err error) {
	machine := b.report.Machine
	if b.cfg.Dir != "" {
		machine, err = describeMachine(os.TempDir())
	}
	if machine.FileSystem == "tmpfs" {
		b.say("WARNING: the databases are in %s, which is in memory (tmpfs); set TMPDIR to a directory on a disk", os.TempDir())
	}
	return err
}

// traffic returns a new source of the configured transactions.
func (b *bench) traffic() *traffic {
	t := newTraffic(b.cfg, b.cluster.clients)
	t.ledgers = b.cluster.ledgers
	return t
}

func (b *bench) say(format string, args ...any) { fmt.Fprintf(b.cfg.Out, format+"\n", args...) }

func setting(cfg Config) Setting {
	s := Setting{
		Own: len(cfg.Endpoints) == 0, Nodes: cfg.Nodes, Groups: cfg.Groups, ServerArgs: strings.Join(cfg.serverArgs(), " "),
		Participants: cfg.Participants, ParticipantsCount: cfg.ParticipantsCount,
		Branches: cfg.Branches, PayloadBytes: cfg.Payload, Abort: cfg.Abort, ReadOnly: cfg.ReadOnly, Keys: cfg.Keys, Wait: "delivery",
		Connections: cfg.Connections, InFlight: cfg.InFlight,
		WarmupSeconds: cfg.Warmup.Seconds(), DurationSeconds: cfg.Duration.Seconds(), Rounds: cfg.Rounds,
	}
	if cfg.Databases() {
		s.PayloadBytes, s.Rows, s.Zipf, s.HotSeconds = 0, cfg.Rows, cfg.Zipf, cfg.HotFor.Seconds()
	}
	if cfg.Groups == 1 {
		s.Groups = 0
	}
	if cfg.Wait == client.WaitDecision {
		s.Wait = "decision"
	}
	if !s.Own {
		var targets []string
		for _, t := range cfg.Targets {
			targets = append(targets, t.Participant)
		}
		s.Nodes, s.PayloadBytes = 0, 0
		s.Participants, s.ParticipantsCount = strings.Join(targets, ","), len(targets)
	}
	return s
}

// ramp measures every step in turn.
func (b *bench) ramp(ctx context.Context) error {
	for _, step := range b.cfg.Steps {
		s := StepReport{Step: step}
		for n := range b.cfg.Rounds {
			r, err := b.round(ctx, step, n+1)
			if err != nil {
				return err
			}
			s.Rounds = append(s.Rounds, r)
		}
		s.Summary = summarize(s.Rounds)
		b.report.Steps = append(b.report.Steps, s)
	}
	if b.total.done() == 0 && b.total.fault != nil {
		return fmt.Errorf("nothing was measured, because all %d transactions failed: %w", b.total.answers[failed], b.total.fault)
	}
	return nil
}

// round takes the n-th measurement of a step.
func (b *bench) round(ctx context.Context, step Step, n int) (r Round, err error) {
	of := ""
	if b.cfg.Rounds > 1 {
		of = fmt.Sprintf(", round %d of %d", n, b.cfg.Rounds)
	}
	b.say("decree: %s%s", step, of)
	r.Decree, err = b.measure(ctx, step, b.profileDir(step, n))
	return r, err
}

// profileDir returns the directory for a round's profiles, or "" if profiling is off.
func (b *bench) profileDir(step Step, n int) string {
	dir := b.cfg.Profile
	if dir != "" && len(b.cfg.Steps)*b.cfg.Rounds > 1 {
		name := strings.NewReplacer(" ", "-", ",", "", "/", "-per-").Replace(step.String())
		dir = filepath.Join(dir, fmt.Sprintf("%s-%d", name, n))
	}
	return dir
}

// measure puts the cluster under a load, and measures once it is warm.
func (b *bench) measure(ctx context.Context, step Step, profiles string) (Measured, error) {
	l := newLoad(b.traffic().run)
	l.start(ctx, step, b.cfg.InFlight)
	m, err := b.observe(ctx, l, profiles)
	l.stop()
	b.total.add(l.tally.cut())
	return m, errors.Join(err, ctx.Err())
}

// observe waits for the warm-up to pass, and measures the span after it.
func (b *bench) observe(ctx context.Context, l *load, profiles string) (Measured, error) {
	b.watch(ctx, l, b.cfg.Warmup, "warming up")
	from, err := b.cluster.read(ctx)
	if err != nil {
		return Measured{}, err
	}
	profiled := make(chan error, 1)
	go func() { profiled <- b.profile(ctx, profiles) }()
	b.total.add(l.tally.cut())
	began := time.Now()
	c := b.watch(ctx, l, b.cfg.Duration, "")
	ended := time.Now()
	l.halt() // The reading may have to wait for a leader.
	to, err := b.cluster.read(ctx)
	from.at, to.at = began, ended // rates must not include the time that the readings take
	if err := errors.Join(err, <-profiled); err != nil {
		return Measured{}, err
	}
	return b.cluster.measured(c, from, to), nil
}

func (b *bench) profile(ctx context.Context, dir string) error {
	if dir == "" {
		return nil
	}
	return b.cluster.profile(ctx, dir, b.cfg.Duration)
}

// watch prints a progress line every second for d, and returns the counts for that time.
func (b *bench) watch(ctx context.Context, l *load, d time.Duration, note string) *counted {
	all := newCounted()
	start := time.Now()
	last := start
	for time.Since(start) < d && ctx.Err() == nil {
		async.Sleep(ctx, min(time.Second, d-time.Since(start)))
		now := l.tally.cut()
		all.add(now)
		b.total.add(now)
		b.say("%s", liveLine(time.Since(start), time.Since(last), now, l.inFlight.Load(), note))
		last = time.Now()
	}
	return all
}
