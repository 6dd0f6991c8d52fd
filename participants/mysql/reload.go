package mysql

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/decree-tx/decree/fsm/async"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/marker"
)

// This file finds the commits that a dump may have erased although their marker rows are there. A dump replaces one
// table after another, in the order of their names. A branch that commits after the marker tables were replaced keeps
// its marker row, but loses its changes to every table that is replaced later. DESIGN.md explains the evidence under
// "Dumps that are loaded in place". All times are Unix seconds by the server's clock.

const (
	// loadSilence is how long after the last sign of it a load counts as over, if it has not replaced every table.
	loadSilence = 60
	// loadActive is how long after such a sign the check of the database fails, and so resuming waits.
	loadActive = 3
	// newTables is how long the tables of a registration are watched for a load that began in the same second.
	newTables = 5
)

// reload is one load of a dump that included the marker tables.
type reload struct {
	id       int64 // when it created decree_resource
	from     int64 // when it created decree_branch
	until    int64 // when it last replaced one of the users' tables, or 0
	lastSign int64 // when it was last known to be running
	over     bool
	active   bool // it is not over, and has shown a sign within loadActive
}

// observe takes the users' tables. running is true if a session is loading data now.
func (r *reload) observe(now int64, tables []userTable, running bool) {
	complete := true
	for _, t := range tables {
		if t.created > r.from || t.created == r.from && t.later {
			r.until = max(r.until, t.created)
		} else if t.later {
			complete = false
		}
	}
	if r.lastSign = max(r.lastSign, r.until); running {
		r.lastSign = now
	}
	r.over = complete && !running || now-r.lastSign >= loadSilence
	r.active = !r.over && now-r.lastSign < loadActive
}

// userTable is a table of the participant's database other than the marker tables.
type userTable struct {
	created int64
	later   bool // a dump has it after the marker tables
}

// reloads follows the latest load of a participant's marker tables.
type reloads struct {
	mu      sync.Mutex // held during queries, so that concurrent checks share their results
	latest  reload
	busy    int64     // the id of the last load during which transactions are known to have run
	sampled time.Time // the last search for a loading session
}

// showsLoss reports whether a commit that the database has acknowledged is missing.
func showsLoss(branches []participants.Branch, statuses []participants.Status) bool {
	for i, b := range branches {
		if statuses[i] == participants.StatusAborted && !b.Undecided {
			return true
		}
	}
	return false
}

// markErased changes the status of the commits that a load may have erased. The statuses must have been read before.
func (p *participant) markErased(ctx context.Context, s *session, names []marker.Branch, statuses []participants.Status, lost bool) error {
	r, err := p.followReload(ctx, s, lost)
	if err != nil || r.until == 0 {
		return err
	}
	args := []any{r.from, r.until + 1}
	for _, name := range names {
		args = append(args, name.GID())
	}
	rows, err := s.query(ctx, p.sql.WrittenBetween(len(names)), args...)
	written, first := pairs(rows), strconv.FormatInt(r.from, 10)
	busy := lost
	for _, second := range written {
		busy = busy || second != first
	}
	status := p.reloads.statusOfFirstSecond(r, busy)
	for i, name := range names {
		if second, ok := written[name.GID()]; ok && statuses[i] == participants.StatusCommitted {
			if statuses[i] = participants.StatusPossiblyLost; second == first {
				statuses[i] = status
			}
		}
	}
	return err
}

// statusOfFirstSecond returns the status of a commit from the second in which a load began. A small dump can be made and
// loaded within that second, and then has the commit. So that is damage only if the load took longer, or if busy shows
// that transactions were running.
func (rs *reloads) statusOfFirstSecond(r reload, busy bool) participants.Status {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	if busy {
		rs.busy = r.id
	}
	if r.until > r.from+1 || rs.busy == r.id {
		return participants.StatusPossiblyLost
	}
	return participants.StatusUnknown
}

// followReload returns the latest load. It costs one query unless a load is running. lost is true if a marker
// row is missing.
func (p *participant) followReload(ctx context.Context, s *session, lost bool) (reload, error) {
	var created, written int64
	rows, err := s.query(ctx, p.sql.ResourceTimes)
	if err == nil && len(rows) > 0 {
		err = rows[0].scan(&created, &written)
	}
	if err != nil {
		return reload{}, fmt.Errorf("read when the marker tables were created: %w", err)
	}
	p.reloads.mu.Lock()
	defer p.reloads.mu.Unlock()
	r := p.reloads.latest
	// OPTIMIZE TABLE and a copy of the files also change the time of creation, but only a load then writes the row.
	if created != r.id && written >= created && written-created < loadSilence && written != 0 {
		if r, err = p.findReload(ctx, s, created, r.id != 0, lost); err != nil {
			return r, fmt.Errorf("examine a load of the marker tables: %w", err)
		}
	}
	if r.id != 0 && !r.over {
		if err := p.watchReload(ctx, s, &r); err != nil {
			return r, fmt.Errorf("follow the load of a dump: %w", err)
		}
	}
	p.reloads.latest = r
	return r, nil
}

// findReload describes a load that this instance of the driver has not seen. replaced is true if it has seen
// earlier marker tables. The result is zero if it is too early to know.
func (p *participant) findReload(ctx context.Context, s *session, id int64, replaced, lost bool) (reload, error) {
	r := reload{id: id}
	times, err := s.row(ctx, p.sql.BranchTimes)
	if err == nil {
		err = times.scan(&r.from, &r.lastSign)
	}
	if err != nil {
		return r, err
	}
	if ended, err := readNote(ctx, s, p.sql, marker.LoadKey(id, true)); err != nil || ended.known {
		r.until, _ = strconv.ParseInt(ended.reason, 10, 64)
		r.over = true
		return r, err
	}
	if began, err := readNote(ctx, s, p.sql, marker.LoadKey(id, false)); err != nil || began.known {
		return r, err
	}
	// A leader looks within seconds of a commit. If there are earlier commits, an older release missed the load.
	missed, err := s.number(ctx, p.sql.AnyWrittenBetween, r.from+1, r.lastSign-loadSilence)
	if r.over = true; err != nil || missed != 0 {
		return r, err
	}
	if !replaced { // Registration also creates the tables, but then no row is older than they are.
		signs, err := s.number(ctx, p.sql.AnyWrittenBetween, int64(0), r.from)
		if err == nil && signs == 0 && r.lastSign-id < newTables {
			if signs, err = p.countLoading(ctx, s); signs == 0 && !lost {
				return reload{}, err
			}
			signs = 1
		}
		if err != nil || signs == 0 {
			return r, err
		}
	}
	r.over = false
	p.log.Warn("a dump has replaced the marker tables; commits during its load may be erased")
	_, err = s.exec(ctx, p.sql.Note, marker.LoadKey(id, false), "")
	return r, err
}

// loadingSessions counts this database's sessions that load data as dump tools do, or replace a table.
const loadingSessions = "SELECT COUNT(*) FROM " + sessionList + " p LEFT JOIN information_schema.innodb_trx t ON t.trx_mysql_thread_id = p.id" +
	" WHERE p.db = DATABASE() AND (t.trx_foreign_key_checks = 0 OR p.info LIKE 'DROP TABLE %' OR p.info LIKE 'CREATE TABLE %'" +
	" OR p.info LIKE '%ALTER TABLE % ENABLE KEYS%') AND p.id <> CONNECTION_ID()"

// countLoading returns 0 if it has run within half a second, because the server refreshes its list of transactions only
// when that has gone unread for a while. reloads.mu is held.
func (p *participant) countLoading(ctx context.Context, s *session) (int64, error) {
	if time.Since(p.reloads.sampled) < time.Second/2 {
		return 0, nil
	}
	p.reloads.sampled = time.Now()
	return s.number(ctx, loadingSessions)
}

// watchReload updates a load that is not over, and records its end in the database for later leaders.
func (p *participant) watchReload(ctx context.Context, s *session, r *reload) error {
	if err := p.observeReload(ctx, s, r); err != nil || !r.over {
		return err
	}
	// The last table may have been missing because it was between its DROP and its CREATE.
	if !async.Sleep(ctx, loadingPause) {
		return context.Cause(ctx)
	}
	p.reloads.sampled = time.Time{}
	if err := p.observeReload(ctx, s, r); err != nil || !r.over {
		return err
	}
	_, err := s.exec(ctx, p.sql.Note, marker.LoadKey(r.id, true), strconv.FormatInt(r.until, 10))
	return err
}

func (p *participant) observeReload(ctx context.Context, s *session, r *reload) error {
	tables, err := p.userTables(ctx, s)
	if err != nil {
		return err
	}
	running, err := p.countLoading(ctx, s) // After the list, so that it finds the session that creates a missing table.
	if err != nil {
		return err
	}
	now, err := s.number(ctx, "SELECT UNIX_TIMESTAMP()")
	if err != nil {
		return err
	}
	// The times have no fraction, so a commit later in this second would look erased. Resuming a participant waits here.
	if r.observe(now, tables, running > 0); r.until >= now {
		_, err = s.exec(ctx, "DO SLEEP(LEAST(1, GREATEST(0, ? - UNIX_TIMESTAMP(NOW(6)))))", r.until+1)
	}
	return err
}

func (p *participant) userTables(ctx context.Context, s *session) (tables []userTable, err error) {
	rows, err := s.query(ctx, "SELECT table_name, UNIX_TIMESTAMP(create_time) FROM information_schema.tables WHERE table_schema = DATABASE() AND table_type <> 'VIEW'")
	for _, row := range rows {
		var name string
		var created int64
		if err := row.scan(&name, &created); err != nil {
			return nil, err
		}
		if !marker.IsMySQLTable(name) {
			tables = append(tables, userTable{created, p.cfg.Schema != "" || strings.ToLower(name) > "decree_branch"})
		}
	}
	return tables, err
}

func readNote(ctx context.Context, s *session, sql marker.MySQL, key string) (branchState, error) {
	rows, err := s.query(ctx, sql.Look, key)
	if err != nil {
		return branchState{}, err
	}
	return parseRow(rows)
}
