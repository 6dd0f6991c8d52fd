package mysql

// These are the names of the driver's findings.
const (
	// nontransactionalFinding is followed by the table's name. It refuses only the transactions that write to that table.
	nontransactionalFinding = "nontransactional-table"
)

var findingNames = []string{nontransactionalFinding}
