package kv

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// change is a prepared branch's write to one key. A nil Value deletes the key. The key is locked,
// so the final value can be computed during the prepare, and the commit only stores it.
type change struct {
	Key   string  `json:"key"`
	Value *string `json:"value,omitempty"`
}

// stage is the row of a prepared branch. It has everything that is needed to commit the branch and
// to rebuild its locks.
type stage struct {
	Digest  []byte   `json:"digest"`
	Changes []change `json:"changes"`           // sorted by key
	Checked []string `json:"checked,omitempty"` // keys that were read but not changed, sorted
	Result  string   `json:"result,omitempty"`  // the JSON object that was returned with the vote
}

// evaluate runs operations against the committed data, which it reads with get. An error is the
// reason for a no vote.
func evaluate(ops []op, get func(key string) (string, bool)) (stage, error) {
	changed := map[string]*string{}
	checked := map[string]bool{}
	got := map[string]*string{}
	read := func(key string) (string, bool) {
		if v, ok := changed[key]; ok {
			if v == nil {
				return "", false
			}
			return *v, true
		}
		return get(key)
	}
	for _, o := range ops {
		value, ok := read(o.key)
		switch o.kind {
		case opCheck:
			if err := o.check(value, ok); err != nil {
				return stage{}, err
			}
			checked[o.key] = true
		case opGet:
			if len(value) > txn.MaxResult {
				return stage{}, fmt.Errorf("get: %s is %d bytes; the limit for a result is %d", show(o.key), len(value), txn.MaxResult)
			}
			checked[o.key], got[o.key] = true, nil
			if ok {
				got[o.key] = &value
			}
		case opPut:
			changed[o.key] = o.value
		case opDelete:
			changed[o.key] = nil
		case opAdd:
			sum, err := o.add(value, ok)
			if err != nil {
				return stage{}, err
			}
			text := strconv.FormatInt(sum, 10)
			changed[o.key] = &text
		}
	}
	var s stage
	for _, key := range slices.Sorted(maps.Keys(changed)) {
		s.Changes = append(s.Changes, change{key, changed[key]})
		delete(checked, key)
	}
	s.Checked = slices.Sorted(maps.Keys(checked))
	if len(got) > 0 {
		result, err := json.Marshal(got)
		if err != nil {
			return stage{}, err
		}
		s.Result = string(result)
	}
	return s, nil
}

// check tests a value against the operation's condition.
func (o op) check(value string, ok bool) error {
	switch {
	case o.absent && ok:
		return fmt.Errorf("check: %s is present", show(o.key))
	case o.absent:
		return nil
	case !ok:
		return fmt.Errorf("check: %s is absent", show(o.key))
	case o.value != nil && *o.value != value:
		return fmt.Errorf("check: %s has a different value", show(o.key))
	case o.value != nil:
		return nil
	}
	n, err := parseStored(value)
	if err != nil {
		return fmt.Errorf("check: %s: %w", show(o.key), err)
	}
	return o.within(n)
}

// add returns the value plus the operation's amount.
func (o op) add(value string, ok bool) (int64, error) {
	var n int64
	if ok {
		var err error
		if n, err = parseStored(value); err != nil {
			return 0, fmt.Errorf("add: %s: %w", show(o.key), err)
		}
	}
	if o.amount > 0 && n > math.MaxInt64-o.amount || o.amount < 0 && n < math.MinInt64-o.amount {
		return 0, fmt.Errorf("add: %s is %d, and adding %d exceeds 64 bits", show(o.key), n, o.amount)
	}
	return n + o.amount, o.within(n + o.amount)
}

func (o op) within(n int64) error {
	if o.min != nil && n < *o.min {
		return fmt.Errorf("%s: %d is below the minimum of %d", show(o.key), n, *o.min)
	}
	if o.max != nil && n > *o.max {
		return fmt.Errorf("%s: %d is above the maximum of %d", show(o.key), n, *o.max)
	}
	return nil
}

// show truncates and quotes a key for an error message.
func show(key string) string { return fmt.Sprintf("%.64q", key) }

// holder is the branch that holds a lock.
type holder struct {
	cluster string
	txid    txn.TxID
	number  int
}

// lock is held either by one writer or by any number of readers.
type lock struct {
	writer  holder // zero if there is no writer
	readers map[holder]bool
}

// locks holds the locks of all prepared branches, by key. It is not safe for concurrent use.
type locks map[string]*lock

// refuse returns a no vote that names the holder if ops conflict with an existing lock. Otherwise
// the vote's kind is VoteNone.
func (l locks) refuse(ops []op, id txn.TxID) participants.Vote {
	for _, o := range ops {
		held, ok := l[o.key]
		if !ok || held.writer == (holder{}) && o.kind.reads() {
			continue
		}
		by, what := held.writer.txid, ""
		if held.writer == (holder{}) {
			by, what = held.reader(id), ", which read or checked it"
		}
		no := participants.Conflict("%s is held by transaction %s%s", show(o.key), by, what)
		no.Retry = by != id // Two branches of one transaction would conflict again.
		return no
	}
	return participants.Vote{}
}

// reader returns a transaction that holds a read lock, preferring id.
func (l *lock) reader(id txn.TxID) (by txn.TxID) {
	for h := range l.readers {
		if by = h.txid; by == id {
			break
		}
	}
	return by
}

// errHeld means that two prepared branches hold one key: the file was not written
// by this code.
var errHeld = errors.New("two prepared branches hold the same key")

// take acquires a branch's locks.
func (l locks) take(h holder, s stage) error {
	for _, c := range s.Changes {
		if _, ok := l[c.Key]; ok {
			return fmt.Errorf("%w: %s", errHeld, show(c.Key))
		}
		l[c.Key] = &lock{writer: h}
	}
	for _, key := range s.Checked {
		held, ok := l[key]
		switch {
		case !ok:
			l[key] = &lock{readers: map[holder]bool{h: true}}
		case held.writer != holder{}:
			return fmt.Errorf("%w: %s", errHeld, show(key))
		default:
			held.readers[h] = true
		}
	}
	return nil
}

// drop releases a branch's locks.
func (l locks) drop(h holder, s stage) {
	for _, c := range s.Changes {
		delete(l, c.Key)
	}
	for _, key := range s.Checked {
		if held := l[key]; held != nil {
			delete(held.readers, h)
			if len(held.readers) == 0 {
				delete(l, key)
			}
		}
	}
}
