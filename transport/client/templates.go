package client

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/google/uuid"

	"github.com/decree-tx/decree/fsm/group"
	"github.com/decree-tx/decree/fsm/txn"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

// maxTemplates bounds the cache of a program that computes its lock timeouts or its sets of
// databases. A template takes a few kilobytes for each database.
const maxTemplates = 256

// A template has the statements for every block with one templateKey. It is immutable.
type template struct {
	id       string
	branches []*decreev1.BranchSQL
	slot     int // the slot of a txid that the cluster accepted
}

type templateKey struct {
	external, isolation string
	lockTimeout         time.Duration
}

func (o BeginOptions) templateKey() templateKey {
	return templateKey{fmt.Sprintf("%q", o.External), o.Isolation, o.LockTimeout}
}

// templateCache holds the templates of one cluster. The zero value is empty.
type templateCache struct {
	mu    sync.Mutex
	byKey map[templateKey]*template // guarded by mu
}

func (c *templateCache) get(o BeginOptions) *template {
	key := o.templateKey()
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.byKey[key]
}

// set stores the template for o, or drops it if t is nil.
func (c *templateCache) set(o BeginOptions, t *template) {
	key := o.templateKey()
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.byKey, key)
	if t == nil {
		return
	}
	if c.byKey == nil || len(c.byKey) >= maxTemplates {
		c.byKey = map[templateKey]*template{}
	}
	c.byKey[key] = t
}

// update records the response to a Begin request that named the template sent, which can be
// nil. It returns the current template, or nil if the call failed or the cluster has none.
func (c *templateCache) update(o BeginOptions, sent *template, response *decreev1.BeginResponse) *template {
	got := response.GetTemplate()
	if sent != nil && got.GetId() == sent.id {
		return sent
	}
	var current *template
	if id, err := uuid.Parse(response.GetTxid()); err == nil && got.GetId() != "" && len(got.GetBranches()) == len(o.External) {
		current = &template{id: got.GetId(), branches: got.GetBranches(), slot: group.Slot(id)}
	}
	c.set(o, current)
	return current
}

// newTxID returns a txid that belongs to the template's cluster. The client may not know
// whether that is one of several groups, and a rejection would arrive after the application's
// function has run. Txids in one slot always have the same group.
func (t *template) newTxID() (uuid.UUID, error) {
	id, err := uuid.NewV7()
	if err != nil {
		return id, fmt.Errorf("decree: generate a txid: %w", err)
	}
	for tail := binary.BigEndian.Uint32(id[12:]); group.Slot(id) != t.slot; tail++ {
		binary.BigEndian.PutUint32(id[12:], tail)
	}
	return id, nil
}

// fill returns the external branches of one transaction.
func (t *template) fill(id uuid.UUID, participants []string) []ExternalBranch {
	txid, millis := id.String(), strconv.FormatInt(txn.TxID(id).Time().Std().UnixMilli(), 10)
	branches := make([]ExternalBranch, len(participants))
	for i, sql := range t.branches {
		branches[i] = ExternalBranch{Enlistment: Enlistment{TxID: txid, Branch: i + 1}, Participant: participants[i]}
		if sql.GetDialect() == "" {
			continue
		}
		sum := sha256.Sum256([]byte(strings.ReplaceAll(sql.GetLockName(), "{txid}", txid)))
		lock := strconv.FormatInt(int64(binary.BigEndian.Uint64(sum[:])), 10)
		replace := func(statements []string) []string {
			filled := make([]string, len(statements))
			for n, s := range statements {
				s = strings.ReplaceAll(s, "{txid}", txid)
				s = strings.ReplaceAll(s, "{millis}", millis)
				filled[n] = strings.ReplaceAll(s, "{lock}", lock)
			}
			return filled
		}
		branches[i].SQL = &decreev1.BranchSQL{
			Dialect: sql.GetDialect(), Begin: replace(sql.GetBegin()), Prepare: replace(sql.GetPrepare()),
			Rollback: replace(sql.GetRollback()), Discard: replace(sql.GetDiscard()),
		}
	}
	return branches
}
