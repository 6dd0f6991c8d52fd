package sqldriver

// These are the names of the findings that several SQL drivers report.
const (
	// RelaxedDurability means that a crash of the database's host can lose prepared or committed branches.
	RelaxedDurability = "relaxed-durability"
	// AsyncStandby means that a failover can lose them.
	AsyncStandby = "async-standby"
	// SecondPrimary means that the DSN lists a writable server that has been replaced.
	SecondPrimary = "second-primary"
)
