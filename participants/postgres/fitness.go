package postgres

// These are the names of the driver's findings.
const (
	// unloggedTable is followed by the table's name. It refuses only the transactions that write to that table.
	unloggedTable = "unlogged-table"
)

var findingNames = []string{unloggedTable}
