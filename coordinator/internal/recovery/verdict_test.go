package recovery

import (
	"testing"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
)

func (l *memoryLog) ForgottenRun(owner txn.Owner, key string) *txn.Transaction {
	for _, tx := range l.known {
		if tx != nil && tx.BlocksKey(owner, key) {
			return tx
		}
	}
	return nil
}

func TestJudgeIsUnknownOnlyWhereADatabaseMayHaveTheCommit(t *testing.T) {
	const restarted = time.Hour
	old, fast, fresh := idAt(0), idAt(restarted+txn.MaxSkew), idAt(restarted+txn.MaxSkew+time.Second)
	at := func(name string, q Question) Question {
		q.Limited, q.At = true, []txn.Branch{{Participant: name}}
		return q
	}
	db := func(d Doubts) []Witness { return []Witness{{Name: "db", Doubts: d}} }
	unchecked, key := db(Doubts{Unchecked: true}), Question{Key: "key"}
	holding := func(ids ...txn.TxID) []Witness {
		return append([]Witness{{Name: "healthy", Prepared: ids}}, unchecked...)
	}
	staged := func(epoch uint64, at time.Duration) *txn.Transaction {
		return &txn.Transaction{ID: old, State: txn.Active, Staged: txn.Stamp{Epoch: epoch, At: stopped.Add(at)}}
	}
	for name, c := range map[string]struct {
		q         Question
		tx        *txn.Transaction
		witnesses []Witness
		restored  bool
		want      Answer
	}{
		"everything is read":          {q: Question{ID: old}, want: NotCommitted},
		"logged commit":               {q: Question{ID: old}, tx: &txn.Transaction{ID: old, State: txn.Committed}, witnesses: unchecked, want: Committed},
		"logged abort":                {q: Question{ID: old}, tx: &txn.Transaction{ID: old, State: txn.Aborted}, witnesses: unchecked, want: NotCommitted},
		"txid before the restart":     {q: Question{ID: old}, witnesses: unchecked},
		"txid of a fast clock":        {q: Question{ID: fast}, witnesses: unchecked},
		"txid after the restart":      {q: Question{ID: fresh}, witnesses: unchecked, want: NotCommitted},
		"undecided at the restart":    {q: Question{ID: old}, tx: staged(7, 0), witnesses: unchecked},
		"undecided at a failover":     {q: Question{ID: old}, tx: staged(8, restarted+time.Second), witnesses: unchecked, want: NotCommitted},
		"key anywhere":                {q: key, witnesses: unchecked},
		"key at the unread database":  {q: at("db", key), witnesses: unchecked},
		"key at another database":     {q: at("healthy", key), witnesses: holding(), want: NotCommitted},
		"key that is prepared":        {q: at("healthy", key), witnesses: holding(old)},
		"another key is prepared":     {q: at("healthy", Question{Key: "other"}), witnesses: holding(old), want: NotCommitted},
		"a batch is prepared":         {q: at("healthy", Question{Key: "other"}), witnesses: holding(txn.BatchID(stopped, 1))},
		"prepared and all are read":   {q: at("healthy", key), witnesses: holding(old)[:1], want: NotCommitted},
		"prepared branches unknown":   {q: at("db", key), witnesses: append(db(Doubts{Unlisted: true}), Witness{Name: "down", Doubts: Doubts{Unchecked: true}})},
		"lost txid during the scan":   {q: Question{ID: old}, restored: true, witnesses: db(Doubts{Unscanned: true})},
		"held txid during the scan":   {q: Question{ID: old}, tx: staged(7, 0), restored: true, witnesses: db(Doubts{Unscanned: true})},
		"new txid during the scan":    {q: at("db", Question{ID: fresh}), restored: true, witnesses: db(Doubts{Unscanned: true}), want: NotCommitted},
		"key before the fence":        {q: at("db", key), restored: true, witnesses: db(Doubts{Unfenced: true})},
		"inquiry before the fence":    {q: key, restored: true, witnesses: db(Doubts{Unfenced: true}), want: NotCommitted},
		"adopted key":                 {q: key, tx: &txn.Transaction{ID: old, State: txn.Committed, Recovered: true}, want: Committed},
		"held key":                    {q: key, tx: &txn.Transaction{ID: old, State: txn.Active, Recovered: true}},
		"new txid beside a copy":      {q: Question{ID: fresh}, witnesses: db(Doubts{Shared: true})},
		"own txid beside a copy":      {q: Question{ID: old}, tx: staged(9, 2*restarted), witnesses: db(Doubts{Shared: true}), want: NotCommitted},
		"work away from a copy":       {q: at("healthy", key), witnesses: db(Doubts{Shared: true}), want: NotCommitted},
		"stray row":                   {q: Question{ID: fresh}, witnesses: db(Doubts{Stray: fresh})},
		"txid after a stray row":      {q: Question{ID: fresh}, witnesses: db(Doubts{Stray: fast}), want: NotCommitted},
		"key of a stray row":          {q: at("db", key), witnesses: db(Doubts{Stray: fresh})},
		"key beside a stray row":      {q: at("db", Question{Key: "other"}), witnesses: db(Doubts{Stray: fresh}), want: NotCommitted},
		"new branch at an idle start": {q: Question{ID: fast, Unused: true}},
		"old branch at an idle start": {q: Question{ID: old, Unused: true}, want: NotCommitted},
	} {
		log := newLog()
		if c.tx != nil {
			log.known[c.tx.ID] = c.tx
		}
		if c.restored {
			log.cluster.Restored = txn.Restored{Epoch: 8, Until: stopped}
		}
		k := Knowledge{Log: log, Restarted: stopped.Add(restarted), Witnesses: c.witnesses}
		if got := k.Judge(c.q); got.Answer != c.want {
			t.Errorf("%s: got %+v, want the answer %d", name, got, c.want)
		}
	}
}
