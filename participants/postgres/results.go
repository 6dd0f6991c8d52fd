package postgres

import (
	"context"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgtype"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/marker"
	"github.com/decree-tx/decree/participants/statements"
)

// A repeated prepare, such as a new leader's, must return the same result, but no session can read what a
// prepared transaction wrote. So another session commits the result first. The branch then takes an advisory
// lock that identifies its result, because an earlier failed attempt may have stored a different one.

// storeResult commits the branch's result, if it has one, on another session.
func (p *participant) storeResult(ctx context.Context, w work) error {
	if w.result == "" {
		return nil
	}
	return p.withSession(ctx, func(s *session) error {
		_, err := s.query(ctx, p.sql.KeepResult, w.name.PostgresResultKey(w.result), w.result)
		return err
	})
}

// lockResult adds the branch's lock on its result.
func (b *batch) lockResult(sql marker.Postgres, w work) {
	if w.result != "" {
		b.exec(sql.HoldResult, w.name.PostgresResultLock(w.result))
	}
}

// storedResult returns the result of a prepared branch.
func (p *participant) storedResult(ctx context.Context, s *session, w work, status participants.Status) (string, error) {
	if status != participants.StatusPrepared || !p.cfg.MayReturn(w.Payload) {
		return "", nil
	}
	after, before := w.name.ResultRange()
	a, err := s.query(ctx, p.sql.Result, after, before)
	if err != nil || len(a.rows) == 0 {
		return "", err
	}
	return a.rows[0].text(0), nil
}

// returned collects the rows that a batch returns to the client.
type returned struct {
	statements []statements.Statement // statements whose rows have not been read yet
	results    statements.Results
	err        error // why the rows cannot be returned
}

// returns marks the statement just added as one whose rows go to the client, if it has "returns".
func (b *batch) returns(st statements.Statement) {
	if st.Returns == "" {
		return
	}
	if b.returned == nil {
		b.returned = &returned{}
	}
	b.returned.statements = append(b.returned.statements, st)
	b.steps[len(b.steps)-1] = step{kind: returnStep, returned: b.returned}
}

// result returns the encoded rows, or "" if no statement returns any. An error is a reason to vote no.
func (r *returned) result() (string, error) {
	if r == nil {
		return "", nil
	}
	return r.results.String(), r.err
}

// returnRows reads the rows of the next statement that returns them. If they cannot be returned, it cancels the
// statement instead of reading what may be millions of rows.
func (b *batch) returnRows(r *returned, rows *pgconn.ResultReader) {
	fields := rows.FieldDescriptions()
	st := r.statements[0]
	r.statements = r.statements[1:]
	if r.err == nil {
		r.err = r.results.Begin(st, namesOf(fields))
	}
	if r.err == nil {
		r.err = b.s.checkDateStyle(st, fields)
	}
	values := make([]any, len(fields))
	for r.err == nil && rows.NextRow() {
		for i, text := range rows.Values() {
			values[i] = valueOf(fields[i].DataTypeOID, text)
		}
		r.err = r.results.Add(values)
	}
	if r.err != nil && rows.NextRow() {
		b.s.conn.CancelRequest(b.ctx) // if this fails, the remaining rows are read and dropped
	}
}

func namesOf(fields []pgconn.FieldDescription) []string {
	names := make([]string, len(fields))
	for i, f := range fields {
		names[i] = f.Name
	}
	return names
}

// checkDateStyle rejects date and time columns unless the server formats them as ISO 8601.
func (s *session) checkDateStyle(st statements.Statement, fields []pgconn.FieldDescription) error {
	style := s.conn.ParameterStatus("DateStyle")
	if strings.HasPrefix(style, "ISO") {
		return nil
	}
	for _, f := range fields {
		switch f.DataTypeOID {
		case pgtype.DateOID, pgtype.TimestampOID, pgtype.TimestamptzOID:
			return fmt.Errorf("%s: column %.64q is a date or time, but DateStyle is %s: set it to ISO for the role", st, f.Name, style)
		}
	}
	return nil
}

// valueOf converts a value from the server's text format. A numeric stays a string, so that JSON parsers do not
// round it.
func valueOf(oid uint32, text []byte) any {
	if text == nil {
		return nil
	}
	switch oid {
	case pgtype.BoolOID:
		return string(text) == "t"
	case pgtype.Int2OID, pgtype.Int4OID, pgtype.Int8OID, pgtype.OIDOID:
		return statements.Integer(string(text))
	case pgtype.Float4OID, pgtype.Float8OID:
		if strings.ContainsAny(string(text), "Ny") { // NaN, Infinity
			return string(text)
		}
		return json.Number(text)
	case pgtype.JSONOID, pgtype.JSONBOID:
		return json.RawMessage(text)
	case pgtype.ByteaOID:
		return bytesOf(string(text))
	case pgtype.TimestampOID, pgtype.TimestamptzOID:
		return statements.Timestamp(string(text))
	}
	return string(text)
}

// bytesOf decodes a bytea in hex or escape format, depending on bytea_output.
func bytesOf(text string) []byte {
	if digits, ok := strings.CutPrefix(text, `\x`); ok {
		raw, _ := hex.DecodeString(digits) // the server's output is well formed
		return raw
	}
	var raw []byte
	for i := 0; i < len(text); i++ {
		c := text[i]
		if c == '\\' && i+1 < len(text) {
			if i++; text[i] != '\\' { // three octal digits
				n, _ := strconv.ParseUint(text[i:min(i+3, len(text))], 8, 8)
				c, i = byte(n), i+2
			}
		}
		raw = append(raw, c)
	}
	return raw
}
