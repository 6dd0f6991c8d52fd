package mysql

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/decree-tx/decree/participants/statements"
)

// The server reads and writes a TIMESTAMP as the session's local time. The session keeps its
// time_zone, because NOW() and times without an offset depend on it, so the driver converts. A
// local time in the repeated hour of a clock change names two instants. Only a statement that
// involves such a time runs at a fixed offset.

const localLayout = "2006-01-02 15:04:05.999999999"

// parseInstant reads an ISO 8601 time that has an offset.
func parseInstant(text string) (time.Time, bool) {
	const date = len("2006-01-02")
	if len(text) <= len("2006-01-02T15:04") || text[4] != '-' || text[date] != 'T' && text[date] != ' ' {
		return time.Time{}, false
	}
	for _, layout := range []string{time.RFC3339, "2006-01-02T15:04:05Z07", "2006-01-02T15:04:05Z0700", "2006-01-02T15:04Z07:00"} {
		if at, err := time.Parse(layout, text[:date]+"T"+text[date+1:]); err == nil {
			return at, true
		}
	}
	return time.Time{}, false
}

func atOffset(at time.Time, offset int) time.Time { return at.In(time.FixedZone("", offset)) }

// offsets are those of the session's time zone around an instant, in seconds east of UTC.
type offsets struct{ dayBefore, at, dayAfter int }

// readOffsets asks the server, whose rules for a time zone may differ from this machine's.
func readOffsets(ctx context.Context, s *session, instants []time.Time) ([]offsets, error) {
	const day = 24 * 60 * 60
	offset := func(unix int64) string {
		return fmt.Sprintf("TIMESTAMPDIFF(SECOND, '1970-01-01', FROM_UNIXTIME(%d)) - %[1]d", max(unix, 0))
	}
	var columns []string
	for _, at := range instants {
		for _, unix := range []int64{at.Unix() - day, at.Unix(), at.Unix() + day} {
			// Past the end of the server's range, the last offset in that range applies.
			columns = append(columns, "COALESCE("+offset(unix)+", "+offset(1<<31-1)+")")
		}
	}
	var all []offsets
	for chunk := range slices.Chunk(columns, 3*256) { // the number of columns is limited
		row, err := s.row(ctx, "SELECT "+strings.Join(chunk, ", "))
		if err != nil {
			return nil, err
		}
		for three := range slices.Chunk(row, 3) {
			var before, at, after int64
			if err := three.scan(&before, &at, &after); err != nil {
				return nil, err
			}
			all = append(all, offsets{int(before), int(at), int(after)})
		}
	}
	return all, nil
}

// instantsOf returns the instants that each local time can mean, the earlier one first. The local
// times are given as if they were UTC.
func instantsOf(ctx context.Context, s *session, locals []time.Time) ([][]time.Time, error) {
	around, err := readOffsets(ctx, s, locals)
	if err != nil {
		return nil, err
	}
	all := make([][]time.Time, len(locals))
	for i, o := range around {
		with := func(offset int) time.Time { return atOffset(locals[i].Add(-time.Duration(offset)*time.Second), offset) }
		if all[i] = []time.Time{with(o.dayBefore)}; o.dayBefore == o.dayAfter {
			continue
		}
		all[i] = append(all[i], with(o.dayAfter))
		actual, err := readOffsets(ctx, s, all[i])
		if err != nil {
			return nil, err
		}
		if actual[0].at != o.dayBefore {
			all[i] = all[i][1:]
		} else if actual[1].at != o.dayAfter {
			all[i] = all[i][:1]
		}
	}
	return all, nil
}

const useUTC = "add time_zone=%27%2B00%3A00%27 to the DSN to run the session in UTC"

// localWords are functions whose value depends on the session's time zone.
var localWords = wordSet("NOW CURRENT_TIMESTAMP LOCALTIME LOCALTIMESTAMP SYSDATE CURDATE CURRENT_DATE CURTIME CURRENT_TIME FROM_UNIXTIME")

// localize builds the statement's text from its bound arguments, with instants as local times.
func (s *statement) localize(ctx context.Context, session *session) (refusal, err error) {
	var instants, locals []time.Time
	var positions []int
	for i, arg := range s.bound {
		if at, ok := arg.(time.Time); ok {
			instants, positions = append(instants, at), append(positions, i)
		}
	}
	around, err := readOffsets(ctx, session, instants)
	if err != nil {
		return nil, err
	}
	s.fixedZone = nil
	for n, i := range positions {
		at := atOffset(instants[n], around[n].at)
		s.bound[i] = at
		if around[n].dayBefore == around[n].dayAfter || s.analysis.uses[i].class == datetimeClass {
			continue
		}
		locals = append(locals[:0], at.Add(time.Duration(around[n].at)*time.Second))
		meanings, err := instantsOf(ctx, session, locals)
		if err != nil {
			return nil, err
		}
		if len(meanings[0]) > 1 {
			s.fixedZone = at.Location()
		}
	}
	if s.fixedZone != nil && s.usesLocalTime() {
		return errors.New("a timestamp falls in the repeated hour of a clock change, and the statement also depends on the session's time zone: " + useUTC), nil
	}
	return s.render(), nil
}

// usesLocalTime reports whether a fixed offset could change what else the statement stores.
func (s *statement) usesLocalTime() bool {
	for i, u := range s.analysis.uses {
		if _, naive := s.bound[i].(string); naive && u.class == timestampClass {
			return true
		}
	}
	return slices.ContainsFunc(s.names, func(name string) bool { return localWords[name] }) ||
		!s.rows && s.analysis.hasColumn(func(c column) bool { return c.clocked })
}

func (s *statement) render() (err error) {
	args := slices.Clone(s.bound)
	for i, arg := range args {
		if at, ok := arg.(time.Time); ok {
			if s.fixedZone != nil && s.analysis.uses[i].class != datetimeClass {
				at = at.In(s.fixedZone)
			}
			args[i] = at.Format(localLayout)
		}
	}
	s.text, s.args, err = s.compiled.text(args)
	return err
}

// inZone calls run with the session at a fixed offset, or as it is if the zone is nil.
func (s *session) inZone(ctx context.Context, zone *time.Location, run func() error) error {
	if zone == nil {
		return run()
	}
	offset := time.Unix(0, 0).In(zone).Format("-07:00")
	if _, err := s.exec(ctx, "SET @decree_time_zone = @@time_zone, time_zone = ?", offset); err != nil {
		return err
	}
	if err := run(); err != nil {
		return err // the branch ends, and the session is reset
	}
	_, err := s.exec(ctx, "SET time_zone = @decree_time_zone")
	return err
}

// localTime is a TIMESTAMP in a result, before its offset is known. It is given as if it were UTC.
type localTime struct {
	time.Time
	text string
}

func timestampOf(text string) any {
	at, err := time.Parse(localLayout, text)
	if err != nil {
		return statements.Timestamp(text) // the zero timestamp is not an instant
	}
	return localTime{at, statements.Timestamp(text)}
}

// in returns the instant that the local time means at a fixed offset.
func (t localTime) in(zone *time.Location) time.Time {
	_, offset := t.In(zone).Zone()
	return t.Add(-time.Duration(offset) * time.Second).In(zone)
}

// addOffsets replaces the local times in a statement's rows with text that has their offsets.
func (p *participant) addOffsets(ctx context.Context, s *session, st statement, rows [][]any) error {
	var locals []time.Time
	var cells [][2]int
	for r, row := range rows {
		for c, value := range row {
			if t, ok := value.(localTime); ok {
				locals, cells = append(locals, t.Time), append(cells, [2]int{r, c})
			}
		}
	}
	meanings, err := instantsOf(ctx, s, locals) // the session is at the statement's fixed offset, if any
	if err != nil {
		return err
	}
	if i := slices.IndexFunc(meanings, func(m []time.Time) bool { return len(m) > 1 }); i >= 0 {
		zone := meanings[i][0].Location()
		again, err := p.readAgain(ctx, s, st, zone, rows)
		if err != nil {
			return err
		}
		for n, cell := range cells {
			meanings[n] = slices.DeleteFunc(meanings[n], func(at time.Time) bool {
				return !at.Equal(again[cell[0]][cell[1]].(localTime).in(zone))
			})
			if len(meanings[n]) == 0 {
				return ambiguousTime(st)
			}
		}
	}
	for n, cell := range cells {
		value := &rows[cell[0]][cell[1]]
		*value = (*value).(localTime).text + meanings[n][0].Format("-07:00")
	}
	return nil
}

func ambiguousTime(st statement) error {
	return resultError{fmt.Errorf("%s: a TIMESTAMP in the result falls in the repeated hour of a clock change: return UNIX_TIMESTAMP of the column, or %s", st, useUTC)}
}

// readAgain repeats a query that has no side effects at a fixed offset. The rows must be the same
// as before, apart from their local times.
func (p *participant) readAgain(ctx context.Context, s *session, st statement, zone *time.Location, first [][]any) (rows [][]any, err error) {
	terms := readTerms(st.SQL, s.mode)
	if !isQuery(terms) || !repeatable(terms) || slices.Contains(st.names, "DELETE") || slices.Contains(st.names, "SET") {
		return nil, ambiguousTime(st)
	}
	st.fixedZone = zone
	if err := st.render(); err != nil {
		return nil, err
	}
	err = s.inZone(ctx, zone, func() (err error) {
		_, rows, err = p.fetch(ctx, s, st)
		return err
	})
	same := func(a, b any) bool {
		_, aLocal := a.(localTime)
		_, bLocal := b.(localTime)
		return aLocal == bLocal && (aLocal || fmt.Sprint(a) == fmt.Sprint(b))
	}
	if err == nil && !slices.EqualFunc(first, rows, func(a, b []any) bool { return slices.EqualFunc(a, b, same) }) {
		err = ambiguousTime(st)
	}
	return rows, err
}

// repeatable reports whether terms call only functions that are known to have no side effects.
func repeatable(terms []term) bool {
	return !slices.ContainsFunc(terms, func(t term) bool {
		name := strings.ToUpper(t.text)
		if t.kind != groupTerm {
			return name == "NEXT" || name == "NEXTVAL" || name == ":"
		}
		known := name == "" || name == "COUNT" || name == "EXISTS" || name == "LAST_INSERT_ID" || choosers[name] || calculators[name]
		return !known || t.qualifier != "" || !repeatable(t.inner)
	})
}
