// Package templates supplies the SQL with which applications run their own branches.
//
// A block starts its branches from a cached template, before the leader has heard of it. The leader therefore admits
// it only if the template has the present scope, which means that the cluster can finish those branches.
package templates

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/decree-tx/decree/coordinator/internal/drivers"
	"github.com/decree-tx/decree/coordinator/internal/leader"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// ErrStale means that an application has started branches that this cluster could not finish.
var ErrStale = errors.New("the block's statements were made for another cluster or an earlier registration; run the block again")

// Template has the statements for every transaction that begins with the same external branches.
type Template struct {
	// ID is a hash of the cluster and the branches' scopes, a dot, and a hash of the statements. If only the
	// second part changes, the cluster can still finish the branches that an application started earlier.
	ID       string
	Branches []participants.BranchTemplate // must not be modified
}

// API has the calls that package coordinator offers for this job. It returns the job of the current term, or nil on a
// follower.
type API func() *Job

// Template returns the template for some participants. It is zero if one of
// the participants is neither an XA participant nor has a [participants.SQLDriver].
func (a API) Template(external []string, o participants.BranchOptions) (Template, error) {
	j := a()
	if j == nil {
		return Template{}, leader.ErrNotLeader
	}
	return j.template(external, o)
}

// BranchSQL returns the statements with which an application runs an external branch, without placeholders.
// They are empty if the participant is not a SQL database.
func (a API) BranchSQL(tx *txn.Transaction, number int, o participants.BranchOptions) (sql participants.BranchTemplate, err error) {
	j := a()
	if j == nil {
		return sql, leader.ErrNotLeader
	}
	name := tx.Branches[number-1].Participant
	b, err := j.branch(name, number, o, false) // The caller could not recover from a missing procedure.
	if b == nil {
		return sql, err
	}
	return b.Fill(tx.ID), nil
}

// Job builds templates. It keeps those of single branches, so that the leader does not parse a
// registration, with its whole catalogue, for every block.
type Job struct {
	// set once by New
	*leader.Env
	leader.OnRequest
	pool *drivers.Pool

	aborts atomic.Uint64 // counts clients' aborts, any of which may be due to a missing procedure

	mu         sync.Mutex
	procedures map[string]*procedureState      // by participant; guarded by mu
	entries    map[templateKey]*cachedTemplate // guarded by mu
}

// New returns the job of a term.
func New(env *leader.Env, pool *drivers.Pool) *Job { return &Job{Env: env, pool: pool} }

// Aborted is called for each abort by a client, which may have failed to call a procedure.
func (j *Job) Aborted() { j.aborts.Add(1) }

// maxCachedTemplates bounds the cache, because clients choose a part of its keys. A full cache is emptied.
const maxCachedTemplates = 4096

type templateKey struct {
	participant string
	revision    uint64
	number      int
	options     participants.BranchOptions
	procedure   bool
}

type cachedTemplate struct {
	participants.BranchTemplate
	sum [sha256.Size]byte
}

func (j *Job) template(external []string, o participants.BranchOptions) (Template, error) {
	var template Template
	scope, statements := []byte(j.View.ClusterID()), []byte{}
	for i, name := range external {
		b, err := j.branch(name, i+1, o, true)
		if b == nil {
			return Template{}, err
		}
		template.Branches = append(template.Branches, b.BranchTemplate)
		scope, statements = fmt.Appendf(scope, "%q%q", name, b.Scope), append(statements, b.sum[:]...)
		if b.Serializable { // A branch from before this setting could not pass validation.
			scope = append(scope, "serializable"...)
		}
	}
	template.ID = fmt.Sprintf("%.12x.%.12x", sha256.Sum256(scope), sha256.Sum256(statements))
	return template, nil
}

// Check returns an error unless the cluster can finish the branches that an application has started from the template
// with an ID. The term calls it with its lock held, so that no participant is replaced between this check and the admission.
func (j *Job) Check(external []string, id string) error {
	current, err := j.template(external, participants.BranchOptions{})
	if scope, _, _ := strings.Cut(id, "."); err == nil && !strings.HasPrefix(current.ID, scope+".") {
		return ErrStale
	}
	return err
}

// branch returns the template of one branch, or nil if the participant has none.
func (j *Job) branch(participant string, number int, o participants.BranchOptions, allowProcedure bool) (*cachedTemplate, error) {
	r, registered := j.View.Participant(participant)
	driver, ok := j.Drivers[r.Driver].(participants.SQLDriver)
	switch {
	case !ok && registered && (o.Isolation != "" || o.LockTimeout != 0):
		return nil, fmt.Errorf("%w: isolation and lock_timeout need a PostgreSQL or MySQL participant, and %q is not one", leader.ErrInvalid, participant)
	case !ok && j.Drivers.Traits(r.Driver).XA:
		return &cachedTemplate{BranchTemplate: participants.BranchTemplate{
			BranchSQL: participants.BranchSQL{Dialect: "xa"}, XID: j.View.ClusterID(), Scope: "xa",
		}}, nil
	case !ok:
		return nil, nil
	}
	key, build := templateKey{participant, r.Revision, number, o, false}, driver.BranchTemplate
	if faster, ok := driver.(participants.ProcedureDriver); ok && allowProcedure && j.procedure(r).found.Load() {
		key.procedure, build = true, faster.ProcedureTemplate
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	if b := j.entries[key]; b != nil {
		return b, nil
	}
	template, err := build(r, j.View.ClusterID(), number, o)
	if err != nil {
		return nil, fmt.Errorf("%w: statements for %q: %w", leader.ErrInvalid, participant, err)
	}
	if j.entries == nil || len(j.entries) == maxCachedTemplates {
		j.entries = make(map[templateKey]*cachedTemplate)
	}
	j.entries[key] = &cachedTemplate{template, sha256.Sum256(fmt.Appendf(nil, "%#v", template))}
	return j.entries[key], nil
}
