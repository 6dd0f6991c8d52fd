package mysql

// mariadbServer describes MariaDB. A prepared branch stays attached to the session that prepared
// it, and other sessions cannot end the branch until that one disconnects.
var mariadbServer = server{
	name:    "MariaDB",
	oldest:  version{10, 5},
	earlier: "a prepared transaction is rolled back when its connection ends",
	tried:   "10.11 and 11.8",

	// Other values of completion_type and autocommit could end a transaction early. An idle timeout
	// would detach a prepared branch from its session, which makes ending it slower.
	settings: "SESSION tx_read_only = 0, SESSION completion_type = 'NO_CHAIN'," +
		" SESSION idle_transaction_timeout = 0, SESSION idle_readonly_transaction_timeout = 0, SESSION idle_write_transaction_timeout = 0," +
		" SESSION max_statement_time = 0, SESSION wait_timeout = 31536000, " + lockTimeouts,
	defaultRole: func(role string) string {
		if role == "" {
			return "SET ROLE NONE"
		}
		return "SET ROLE " + quoteName(role)
	},
	explain:     "EXPLAIN EXTENDED ",
	noWait:      "SET STATEMENT lock_wait_timeout = 0 FOR ",
	processList: "SHOW PROCESSLIST",
	sessions:    "information_schema.processlist",

	safeFunctions: wordSet("MD5 NEXTVAL SHA1"), // A sequence ignores transactions, like AUTO_INCREMENT.
	showsTriggers: []version{{10, 11, 19}, {11, 8, 9}, {13, 2}},

	replicating:          mariadbApplies + " OR EXISTS (SELECT 1 FROM information_schema.processlist WHERE command = 'Slave_IO')",
	isolationVariable:    "tx_isolation",
	prepareReleasesLocks: true,
	readOnlyVariable:     "tx_read_only",
	idVariable:           "server_id",
	semiSyncPrefix:       "rpl_semi_sync_master_",
	killEndsSemiSync:     true,
	logsEndTwice:         true,

	section: "mariadbd",
	requirements: []settingCheck{
		{when: "@@global.read_only <> 0", advice: "the server is read-only: point the DSN at the primary, or SET GLOBAL read_only = OFF"},
		{when: "EXISTS (SELECT 1 FROM information_schema.global_variables WHERE variable_name = 'WSREP_ON' AND variable_value IN ('ON', '1'))", advice: "the server is a node of a Galera cluster, which refuses XA transactions (wsrep_on = ON)"},
		{when: withoutInnoDB, advice: "InnoDB is unavailable on the server or does not support XA"},
	},
	relaxedLog: "@@global.innodb_flush_log_at_trx_commit NOT IN (1, 3)",
	replica:    mariadbApplies,
	killRight:  "CONNECTION ADMIN",
	rights: []right{
		{"SELECT 1 FROM information_schema.innodb_trx LIMIT 1", errDenied, "PROCESS", "decree reads InnoDB's transaction list to see whether a branch can be committed"},
	},
}

// withoutInnoDB is an SQL condition that holds if InnoDB is unavailable or lacks XA support.
const withoutInnoDB = "NOT EXISTS (SELECT 1 FROM information_schema.engines WHERE engine = 'InnoDB' AND support IN ('YES', 'DEFAULT') AND xa = 'YES')"

// mariadbApplies holds while a replication SQL thread is running.
const mariadbApplies = "EXISTS (SELECT 1 FROM information_schema.global_status WHERE variable_name = 'SLAVES_RUNNING' AND variable_value > 0)"
