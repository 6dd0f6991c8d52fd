package sqldriver

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

var errMissingTables = errors.New("marker tables are missing")

// MissingTables returns the error for a registered database that lacks these
// marker tables, or nil if there are none. transport/troubles recognizes its text.
func MissingTables(names []string) error {
	if len(names) == 0 {
		return nil
	}
	return fmt.Errorf("%w (%s): run decree participant apply to restore them, unless a dump is about to; "+
		"if the participant is paused, use decree participant resume --accept-contents", errMissingTables, strings.Join(names, ", "))
}

// LostProof returns the damage for a commit whose marker row may have been dropped
// with its table.
func LostProof() error {
	return &participants.Heuristic{Receipt: txn.HeuristicHazard,
		Detail: "the branch is not prepared, and the table decree_branch, which would prove its commit, was dropped and restored since the transaction began"}
}

// IsPaused reports whether a probe has reached the identity of a paused database, to which it must not write.
func IsPaused(r participants.Registration, identity string) bool {
	return slices.ContainsFunc(r.PausedDatabases, func(db participants.OtherLineage) bool { return db.Identity == identity })
}

// PausedAt returns the participant whose paused database has a name and was last used at a [Server.Location], or "". It
// recognizes a database that keeps its identity in a table, which a restore may have dropped or replaced.
func PausedAt(r participants.Registration, location, database string) (participant string) {
	for _, db := range r.PausedDatabases {
		known, err := parseLineage(db.Record)
		if err == nil && known.Location == location && strings.HasSuffix(db.Identity, "/"+database) {
			if participant = db.Participant; participant == r.Name {
				break
			}
		}
	}
	return participant
}
