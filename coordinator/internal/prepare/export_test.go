package prepare

// RowCount returns the number of rows that have a queue.
func (p *Participant) RowCount() int { return len(p.rows) }
