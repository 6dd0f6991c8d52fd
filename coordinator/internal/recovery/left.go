package recovery

// The reasons for which a prepared branch is left to an operator.
const (
	LeftToOtherGroup = "it belongs to another group"
	LeftUnresolved   = "its outcome has expired or was lost (see decree tx unresolved, and then run decree tx decide)"
	LeftContradicted = "an operator resolved it against the decision"
	LeftShared       = "this restored cluster has not used the participant yet (unless this is a rehearsal, run decree tx decide --all --as evident)"
	LeftRepaired     = "an operator has already repaired its lost commit; roll it back if this database has that repair"
)
