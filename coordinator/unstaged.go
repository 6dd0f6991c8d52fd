package coordinator

import "github.com/decree-tx/decree/fsm/txn"

// Unstaged returns the submissions with a txid or, unless it is empty, a key that this leader has accepted but not
// logged. They are only for display, because they may still be refused and then leave no record.
func (c *Coordinator) Unstaged(id txn.TxID, key string) (found []*txn.Transaction) {
	t := c.current()
	if t == nil {
		return nil
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	drives := []*txDrive{t.live[id]}
	if key != "" {
		drives = t.keys.drives(txn.KeyedID(txn.Owner{}, key, 0).KeyHash())
	}
	for _, d := range drives {
		if d == nil || d.Transaction() != nil || d.Unsealed() != nil {
			continue
		}
		if held, _ := d.heldStaging.(txn.Stage); key == "" || held.Key == key {
			tx := d.Run()
			tx.Branches, tx.Timeout, tx.Extra = d.Branches(), d.Timeout(), &txn.Extra{Key: held.Key, Labels: held.Labels}
			found = append(found, tx)
		}
	}
	return found
}
