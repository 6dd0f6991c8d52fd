package mysql

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/marker"
	"github.com/decree-tx/decree/participants/mysql/mysqlerr"
	"github.com/decree-tx/decree/participants/sqldriver"
)

const (
	// longestFallback is the highest semi-synchronous timeout that MySQL accepts, in milliseconds.
	longestFallback = "4294967295"
	// safeFallback is a timeout that leaves an operator enough time to repair a replica.
	safeFallback = 24 * time.Hour
	// stalledAfter is far longer than a working replica needs to acknowledge a write.
	stalledAfter = 5 * time.Second
)

// semiSync holds the settings and status variables of semi-synchronous replication. Its keys are
// in lower case and lack the prefix, so they are the same on both servers.
type semiSync struct {
	prefix string // of the settings on this server
	values map[string]string
}

// readSemiSync needs no privileges. On MySQL, the variables exist only if the plugin is installed.
func (s *session) readSemiSync(ctx context.Context) (semiSync, error) {
	results, err := s.queryAll(ctx, "SHOW GLOBAL VARIABLES LIKE 'rpl_semi_sync%';\nSHOW GLOBAL STATUS LIKE 'Rpl_semi_sync%'")
	if err != nil {
		return semiSync{}, fmt.Errorf("read the state of replication: %w", err)
	}
	found := semiSync{prefix: s.server.semiSyncPrefix, values: map[string]string{}}
	for _, rows := range results {
		for name, value := range pairs(rows) {
			for _, prefix := range []string{mariadbServer.semiSyncPrefix, mysqlServer.semiSyncPrefix} {
				if key, ok := strings.CutPrefix(strings.ToLower(name), prefix); ok {
					found.prefix, found.values[strings.Replace(key, "slave", "replica", 1)] = prefix, value
				}
			}
		}
	}
	return found, nil
}

func (r semiSync) on(key string) bool { return r.values[key] == "ON" }

func (r semiSync) number(key string) uint64 {
	n, _ := strconv.ParseUint(r.values[key], 10, 64) // 0 if the server has no such variable
	return n
}

// fallsBack reports whether commits soon stop waiting for a replica that is missing.
func (r semiSync) fallsBack() bool { return r.number("timeout") < uint64(safeFallback.Milliseconds()) }

// findings says how a failover can lose commits. A DSN has only one address,
// so decree never follows a failover automatically.
func (r semiSync) findings(replicas int64) (found []participants.Finding) {
	report := func(problem, fix string) {
		found = append(found, participants.Finding{Name: sqldriver.AsyncStandby, Latent: true,
			Detail: "replication " + problem + ", so a failover to a replica can lose committed branches: " + fix})
	}
	if !r.on("enabled") {
		if replicas > 0 {
			report("is asynchronous", fmt.Sprintf("enable semi-synchronous replication with %senabled = ON, %[1]swait_point = AFTER_SYNC and %[1]stimeout = %s. "+
				"If only backup or CDC tools read the binary log, let decree see that with the privilege REPLICATION SLAVE (on MariaDB, REPLICATION MASTER ADMIN)", r.prefix, longestFallback))
		}
		return found
	}
	if !r.on("status") {
		report("has fallen back from semi-synchronous to asynchronous", "start or repair a semi-synchronous replica")
	}
	if r.fallsBack() {
		report("becomes asynchronous if no replica answers within "+r.values["timeout"]+" ms", "set "+r.prefix+"timeout = "+longestFallback)
	}
	if r.values["wait_no_replica"] == "OFF" {
		setting := "wait_no_replica"
		if r.prefix == mariadbServer.semiSyncPrefix {
			setting = "wait_no_slave"
		}
		report("becomes asynchronous when the replicas disconnect", "set "+r.prefix+setting+" = ON")
	}
	if r.values["wait_point"] == "AFTER_COMMIT" {
		report("makes a commit visible before a replica has it (AFTER_COMMIT)", "set "+r.prefix+"wait_point = AFTER_SYNC")
	}
	return found
}

// sessionList is the table of all sessions, which PROCESS may read.
const sessionList = "/*M! information_schema.processlist */ /*!80000 performance_schema.processlist */"

// countReplicas cannot see a replica that is disconnected. Backup and change data capture tools read the binary log
// too. Only the list of registered replicas leaves them out, and that needs another privilege.
func (s *session) countReplicas(ctx context.Context) (int64, error) {
	readers, err := s.number(ctx, "SELECT COUNT(*) FROM "+sessionList+" WHERE command LIKE 'Binlog Dump%'")
	if err != nil || readers == 0 {
		return 0, err
	}
	registered, err := s.query(ctx, "SHOW /*M! SLAVE HOSTS */ /*!80000 REPLICAS */")
	if mysqlerr.Number(err) == errDenied {
		return readers, nil
	}
	return int64(len(registered)), err
}

// errNoReplica is wrapped by the error for a primary whose commits wait for a replica.
var errNoReplica = errors.New("a semi-synchronous replica is missing, so nothing can commit")

// checkReplicas returns an error if commits wait for a replica that does not acknowledge them.
func (s *session) checkReplicas(ctx context.Context) error {
	state, err := s.readSemiSync(ctx)
	if err != nil || !state.on("enabled") || !state.on("status") {
		return err
	}
	advice := "start or repair the replica, or SET GLOBAL " + state.prefix + "enabled = OFF"
	needed, connected := max(1, state.number("wait_for_replica_count")), state.number("clients")
	waiting := state.number("wait_sessions") > 0
	if connected < needed && (waiting || !state.fallsBack() && state.on("wait_no_replica")) {
		return fmt.Errorf("%w (%d needed, %d connected): %s", errNoReplica, needed, connected, advice)
	}
	if !waiting {
		return nil
	}
	// A replica that hangs stays connected. The list only shows when a statement began, so this
	// looks at statements that do nothing slow before they wait.
	stalled, err := s.number(ctx, "SELECT COUNT(*) FROM "+sessionList+" WHERE state LIKE 'Waiting for semi-sync ACK%' AND time >= ?"+
		" AND (info LIKE 'XA %' OR info LIKE 'COMMIT%' OR info LIKE 'INSERT INTO %decree%')", int64(stalledAfter/time.Second))
	if err != nil || stalled == 0 {
		return err
	}
	return fmt.Errorf("%w (it is connected, but has not acknowledged a write for %s): %s", errNoReplica, stalledAfter, advice)
}

// awaitReplicas commits a dummy write, and so waits until the semi-synchronous replicas have received
// every branch that XA RECOVER has listed.
func (p *participant) awaitReplicas(ctx context.Context, cluster string) error {
	return p.withSession(ctx, func(s *session) error {
		key := marker.SyncKey(cluster)
		if _, err := s.exec(ctx, "START TRANSACTION;\n"+p.sql.Mark+";\n"+p.sql.Forget+";\nCOMMIT", key, key); err != nil {
			s.close() // this rolls the transaction back
			return fmt.Errorf("wait for the semi-synchronous replicas: %w", err)
		}
		return nil
	})
}

func (p *participant) awaitReplicasIfSemiSync(ctx context.Context, cluster string) error {
	var state semiSync
	err := p.withSession(ctx, func(s *session) (err error) {
		state, err = s.readSemiSync(ctx)
		return err
	})
	if err != nil || !state.on("enabled") {
		return err
	}
	return p.awaitReplicas(ctx, cluster)
}
