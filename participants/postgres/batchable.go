package postgres

import (
	"context"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/decree-tx/decree/participants/statements"
)

// batchableStatement describes a catalogue statement that has "batch": true.
type batchableStatement struct {
	cacheable bool // a connection may parse it once for all members
	keepsPath bool // it is a plain write, which is not expected to change the search_path
}

// batchableStatements returns the statements that members may run, by name.
func batchableStatements(catalogue map[string]statements.Entry) map[string]*batchableStatement {
	all := map[string]*batchableStatement{}
	for name, entry := range catalogue {
		if !entry.Batch {
			continue
		}
		st := &batchableStatement{}
		switch first, _ := firstWord(entry.SQL); first {
		case "INSERT", "UPDATE", "DELETE", "MERGE":
			st.keepsPath = !strings.Contains(strings.ToLower(entry.SQL), "set_config")
			fallthrough
		case "SELECT", "WITH":
			st.cacheable = literalsAreStable(entry.SQL)
		}
		all[name] = st
	}
	return all
}

// batchDifferences lists the SQL that is known to behave differently in a batch.
var batchDifferences = []struct {
	pattern *regexp.Regexp
	effect  string
}{
	{regexp.MustCompile(`(?i)\b(now\s*\(\s*\)|(transaction_timestamp|current_timestamp|current_time|current_date|localtimestamp|localtime)\b)|'now'`),
		"all transactions of a batch get the same time (clock_timestamp() gives each its own)"},
	{regexp.MustCompile(`(?i)\b(txid_current\w*|pg_current_xact_id\w*|pg_current_snapshot|xmin|xmax)\b`),
		"all transactions of a batch have the same PostgreSQL transaction ID"},
	{regexp.MustCompile(`(?i)\b(skip\s+locked|nowait)\b`),
		"the transactions of a batch share their locks, so several can lock the same row"},
	{regexp.MustCompile(`(?i)\bpg_(try_)?advisory_\w+`),
		"the transactions of a batch share their locks, so several can get the same advisory lock"},
	{regexp.MustCompile(`(?i)\b(currval|lastval|setval)\b`),
		"a statement in a batch may run several times, and a rollback does not undo changes to a sequence"},
	{regexp.MustCompile(`(?i)\block_timeout\b`),
		"all transactions of a batch wait for as long as one of them waits for a lock"},
}

// checkBatches warns if "batch": true has no effect, or may change what a statement does.
func (i *inspection) checkBatches(ctx context.Context) error {
	const noEffect = `"batch": true has no effect, because `
	switch {
	case !i.cfg.Batches():
		return nil
	case i.cfg.Serializable:
		i.warn(noEffect + `the participant has "serializable": true`)
		return nil
	case i.isolation != readCommitted:
		i.warn(noEffect+`branches run at the isolation level %s: batches need "isolation": "read committed"`, i.isolation)
		return nil
	}
	i.warnings = append(i.warnings, i.batchWarnings(ctx, i.cfg)...)
	a, err := i.query(ctx, deferrableQuery)
	if err != nil {
		return fmt.Errorf("reading the deferrable constraints: %w", err)
	}
	if name := parseConstraintModes(a.rows[0]).obstacle; name != "" {
		i.warn(noEffect+"SET CONSTRAINTS cannot address the deferrable constraint %s: give it a name that is unique in its schema, and grant %s USAGE on that schema", name, i.role)
	}
	return nil
}

// CheckBatches implements [participants.BatchChecker].
func (p *participant) CheckBatches(ctx context.Context) (warnings []string, err error) {
	err = p.withSession(ctx, func(s *session) error {
		warnings = s.batchWarnings(ctx, p.cfg)
		return nil
	})
	return warnings, err
}

// maxBatchCheck limits the search for triggers and functions, which can wait for the lock on a table.
const maxBatchCheck = 5 * time.Second

// batchWarnings looks for batchDifferences in the statements and in all that they reach. It must not make a
// registration or a check fail, so it uses at most a third of the caller's time, and reports an error as a warning.
func (s *session) batchWarnings(ctx context.Context, cfg Config) (warnings []string) {
	deadline := time.Now().Add(maxBatchCheck)
	if end, ok := ctx.Deadline(); ok {
		deadline = time.Now().Add(min(maxBatchCheck, time.Until(end)/3))
	}
	var err error
	for _, name := range slices.Sorted(maps.Keys(cfg.Catalogue)) {
		entry := cfg.Catalogue[name]
		if !entry.Batch || cfg.Serializable || s.isolation != readCommitted {
			continue
		}
		warn := func(format string, args ...any) {
			warnings = append(warnings, fmt.Sprintf("catalogue %q %s", name, fmt.Sprintf(format, args...)))
		}
		examine := func(path, sql string) {
			for _, d := range batchDifferences {
				if found := d.pattern.FindString(sql); found != "" {
					warn(`%suses %s, and %s: remove "batch": true if that matters`, path, strings.Join(strings.Fields(found), " "), d.effect)
				}
			}
		}
		if examine("", entry.SQL); err != nil {
			continue
		}
		var objects []row
		if objects, err = s.reached(ctx, entry.SQL, deadline); err != nil {
			warn("and the statements after it may reach triggers or functions that were not examined (%v): run decree participant check later", err)
		}
		for _, r := range objects {
			if r[1] == nil {
				warn(`reaches the %s, whose source cannot be read: remove "batch": true if it depends on the transaction's ID, time or locks, as history triggers do`, r.text(0))
			}
			examine("reaches the "+r.text(0)+", which ", rowTimestamp.ReplaceAllString(withoutComments(r.text(1)), ""))
		}
	}
	return warnings
}
