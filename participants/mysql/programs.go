package mysql

import (
	"context"
	"fmt"
	"strings"

	"github.com/decree-tx/decree/participants/statements"
)

// This file follows a statement through triggers and stored routines to the non-transactional tables that they write
// to. It reports only certain targets, because they cause a refusal. It does not evaluate conditions.

// object is a table or a routine. Its names are in upper case.
type object struct{ schema, name string }

func objectOf(schema, name string) object {
	return object{strings.ToUpper(schema), strings.ToUpper(name)}
}

// action is an INSERT, UPDATE or DELETE of a table, or the call of a PROCEDURE or FUNCTION.
type action struct {
	verb string
	object
}

// program is a trigger or a stored routine.
type program struct {
	name    string // such as "trigger audit"
	hidden  bool   // decree's user cannot see its body
	actions []action
}

// programs has the programs of one database. The zero value has none.
type programs struct {
	runBy map[action][]*program
	// tables has the visible tables. The value is nil for one that is transactional.
	tables map[object]*nontransactionalTable
}

// readPrograms returns the zero value if no program can reach a non-transactional or unknown table.
func readPrograms(ctx context.Context, s *session, tables map[object]*nontransactionalTable) (programs, error) {
	results, err := s.queryAll(ctx, "SELECT event_manipulation, event_object_table, CONCAT('trigger ', trigger_name), action_statement"+
		" FROM information_schema.triggers WHERE event_object_schema = DATABASE();\n"+
		"SELECT routine_type, routine_name, CONCAT(LOWER(routine_type), ' ', routine_name), routine_definition"+
		" FROM information_schema.routines WHERE routine_schema = DATABASE()")
	if err != nil {
		return programs{}, fmt.Errorf("read the triggers and routines: %w", err)
	}
	all := programs{runBy: map[action][]*program{}, tables: tables}
	matters := false
	for _, rows := range results {
		for _, r := range rows {
			var verb, target, name, body string
			if err := r.scan(&verb, &target, &name, &body); err != nil {
				return programs{}, err
			}
			p, cause := &program{name: name, hidden: body == "", actions: actionsOf(body, s.database)}, action{verb, objectOf(s.database, target)}
			all.runBy[cause] = append(all.runBy[cause], p)
			own := all.directReach(p)
			matters = matters || own.hidden || len(own.writes) > 0
		}
	}
	if !matters {
		return programs{}, nil
	}
	return all, nil
}

// reach is what a statement may write to.
type reach struct {
	writes []write
	hidden bool // a program's body or one of its tables is not visible to decree's user
}

// write is a write to a non-transactional table. by is nil if the statement itself makes it.
type write struct {
	table *nontransactionalTable
	by    *program
}

// refusal returns the error for the first write that is not accepted, or nil.
func (r reach) refusal() error {
	for _, w := range r.writes {
		switch {
		case w.table.accepted:
		case w.by == nil:
			return w.table
		default:
			return fmt.Errorf("%w; the %s writes to it", w.table, w.by.name)
		}
	}
	return nil
}

func (ps programs) directReach(p *program) reach {
	r := reach{hidden: p.hidden}
	for _, a := range p.actions {
		switch table, known := ps.tables[a.object]; {
		case a.verb == "PROCEDURE" || a.verb == "FUNCTION":
		case !known:
			r.hidden = true
		case table != nil:
			r.writes = append(r.writes, write{table, p})
		}
	}
	return r
}

// reachOf returns the writes of the programs that a statement runs, directly or through others.
func (ps programs) reachOf(sql, database string) (r reach) {
	if ps.runBy == nil {
		return r
	}
	seen := map[*program]bool{}
	for queue := actionsOf(sql, database); len(queue) > 0; queue = queue[1:] {
		for _, p := range ps.runBy[queue[0]] {
			if !seen[p] {
				own := ps.directReach(p)
				seen[p], queue = true, append(queue, p.actions...)
				r.writes, r.hidden = append(r.writes, own.writes...), r.hidden || own.hidden
			}
		}
	}
	return r
}

// actionsOf lists the calls and the single-table writes in a statement or a program's body.
func actionsOf(sql, database string) (actions []action) {
	var previous statements.Token
	var inserted object
	l := statements.MySQL.Lex(sql)
	for t := l.Next(); t.Kind != statements.End; previous, t = t, l.Next() {
		rest := l
		switch {
		case previous.Is("."):
		case t.Is("UPDATE") && previous.Is("KEY"): // ON DUPLICATE KEY UPDATE
			actions = append(actions, action{"UPDATE", inserted})
		case t.Is("INSERT", "REPLACE", "UPDATE", "DELETE") && !previous.Is("FOR"):
			target, ok := writeTarget(t, &rest, database)
			if ok && t.Is("REPLACE") {
				actions = append(actions, action{"DELETE", target}, action{"INSERT", target})
			} else if ok {
				actions = append(actions, action{strings.ToUpper(t.Text), target})
			}
			inserted = target
		default:
			called, ok := readObject(t, &rest, database)
			if ok && previous.Is("CALL") {
				actions = append(actions, action{"PROCEDURE", called})
			} else if ok && !previous.Is("INTO") && rest.Next().Is("(") {
				actions = append(actions, action{"FUNCTION", called})
			}
		}
	}
	return actions
}

// writeTarget reads the table after a verb. It reports false for a function with the verb's name, and for a statement
// with several tables, of which only some may be written to.
func writeTarget(verb statements.Token, l *statements.Lexer, database string) (target object, ok bool) {
	t, from := l.Next(), false
	for ; t.Is("LOW_PRIORITY", "HIGH_PRIORITY", "DELAYED", "QUICK", "IGNORE", "INTO", "FROM"); t = l.Next() {
		from = from || t.Is("FROM")
	}
	if target, ok = readObject(t, l, database); !ok || verb.Is("INSERT", "REPLACE") {
		return target, ok
	}
	if t = l.Next(); verb.Is("DELETE") {
		return target, from && !t.Is(",", "USING")
	}
	if t.Is("AS") {
		t = l.Next()
	}
	return target, t.Is("SET") || l.Next().Is("SET") // SET may follow an alias.
}

// readObject reads a name that starts with the token first, and may be qualified.
func readObject(first statements.Token, l *statements.Lexer, database string) (object, bool) {
	unquote := func(t statements.Token) string {
		if t.Kind == statements.QuotedName {
			return strings.ReplaceAll(t.Text[1:len(t.Text)-1], "``", "`")
		}
		return strings.Trim(t.Text, `"`) // a name under ANSI_QUOTES
	}
	if first.Kind != statements.Word && first.Kind != statements.QuotedName && !strings.HasPrefix(first.Text, `"`) {
		return object{}, false
	}
	if rest := *l; rest.Next().Is(".") {
		name := unquote(rest.Next())
		*l = rest
		return objectOf(unquote(first), name), true
	}
	return objectOf(database, unquote(first)), true
}
