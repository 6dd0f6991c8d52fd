package mysql

import (
	"context"
	"database/sql/driver"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/marker"
	"github.com/decree-tx/decree/participants/statements"
)

// The next leader prepares a branch again and must hear what it has answered with. So the
// branch writes that down beside its marker row, in its own transaction: what is prepared
// can be read at READ UNCOMMITTED.

// run does one of a branch's statements, at once where its rows are for the client.
func (p *participant) run(ctx context.Context, b *batch, w *work, st statement) (refusal, err error) {
	if st.Returns == "" {
		return b.statement(ctx, st)
	}
	if refusal, err := b.send(ctx); refusal != nil || err != nil {
		return refusal, err
	}
	b.session.calledProcedure = b.session.calledProcedure || st.calls
	rows, err := p.count(ctx, b.session, w, st)
	if refusal, err := classify(err); refusal != nil || err != nil {
		return refusal, err
	}
	return st.expect(rows), nil
}

// errUnfit is the error of rows that cannot be returned to the client.
type errUnfit struct{ error }

// count runs a statement and counts its rows, which go into the branch's results where it
// returns them.
func (p *participant) count(ctx context.Context, s *session, w *work, st statement) (n int64, err error) {
	if st.Returns == "" {
		return s.count(ctx, st.text, st.args...)
	}
	var unfit error
	err = s.read(ctx, st.text, st.args, func(rows driver.Rows) error {
		columns := rows.Columns()
		unfit = w.results.Begin(st.Statement, columns)
		for row := make([]driver.Value, len(columns)); ; n++ {
			if err := rows.Next(row); err != nil {
				return err
			}
			if unfit != nil {
				p.interrupt(ctx, s)
				return nil // what is left is dropped
			}
			values := make([]any, len(row))
			for i, v := range row {
				values[i] = valueOf(rows.(driver.RowsColumnTypeDatabaseTypeName).ColumnTypeDatabaseTypeName(i), v)
			}
			unfit = w.results.Add(values)
		}
	})
	if unfit == nil || s.dead {
		return n, err
	}
	// An interrupt that came too late for the statement is for this one.
	if _, err := s.exec(ctx, "DO 0"); s.dead {
		return n, err
	}
	return n, errUnfit{unfit}
}

// interrupt has the server stop the statement that a session is at work on: nobody reads a
// million rows to refuse them. Where it fails they are read to their end.
func (p *participant) interrupt(ctx context.Context, s *session) {
	if err := p.killQuery(ctx, s.owner); err != nil {
		p.log.Warn("a statement that returns too many rows could not be stopped", "connection", s.owner.Connection, "error", err)
	}
}

// killQuery interrupts the statement that a session is running, if any.
func (p *participant) killQuery(ctx context.Context, o marker.MySQLOwner) error {
	return p.withSession(ctx, func(own *session) error {
		if own.owner.Started != o.Started {
			return errors.New("the server has restarted, and the connection's id may belong to another client")
		}
		_, err := own.exec(ctx, fmt.Sprintf("KILL QUERY %d", o.Connection))
		return err
	})
}

// valueOf is what the library's value stands for, by its column's type. A decimal stays text,
// whose digits no reader of JSON rounds.
func valueOf(column string, v driver.Value) any {
	switch v := v.(type) {
	case int64:
		return statements.Integer(strconv.FormatInt(v, 10))
	case uint64:
		return statements.Integer(strconv.FormatUint(v, 10))
	case float32:
		return json.Number(strconv.FormatFloat(float64(v), 'g', -1, 32))
	case float64:
		return json.Number(strconv.FormatFloat(v, 'g', -1, 64))
	case []byte:
		switch column {
		case "JSON":
			return json.RawMessage(v)
		case "DATETIME", "TIMESTAMP":
			return statements.Timestamp(string(v))
		case "BIT":
			var bits uint64
			for _, b := range v {
				bits = bits<<8 | uint64(b)
			}
			return statements.Integer(strconv.FormatUint(bits, 10))
		case "BINARY", "VARBINARY", "TINYBLOB", "BLOB", "MEDIUMBLOB", "LONGBLOB", "GEOMETRY", "VECTOR":
			return v
		}
		return string(v)
	}
	return v
}

// resultPart is how many characters a row of the branches' table takes in its reason.
const resultPart = 512

// keepResult adds to a branch's end that it writes down what it answers with.
func (p *participant) keepResult(b *batch, w *work) {
	left := []rune(w.results.String())
	for part := 1; len(left) > 0; part++ {
		n := min(len(left), resultPart)
		b.add(nil, p.sql.KeepResult, w.name.MySQLResultKey(part), string(left[:n]))
		left = left[n:]
	}
}

// remembered answers a prepare from a record, with what the branch has answered before. False
// means that the record says nothing.
func (p *participant) remembered(ctx context.Context, r participants.Record, f participants.Fence, b branch) (vote participants.Vote, known bool, err error) {
	if r.Status == participants.StatusPrepared && r.Digest == b.Digest && p.cfg.MayReturn(b.Payload) {
		if r.Result, err = p.keptResult(ctx, b); err != nil {
			return participants.Vote{}, false, err
		}
	}
	vote, known = r.Prepare(f, b.Branch)
	return vote, known, nil
}

// keptResult is what a prepared branch has answered with.
func (p *participant) keptResult(ctx context.Context, b branch) (result string, err error) {
	after, before := b.name.ResultRange()
	err = p.withSession(ctx, func(s *session) error {
		rows, err := s.query(ctx, "SET TRANSACTION ISOLATION LEVEL READ UNCOMMITTED;\n"+p.sql.Result, after, before)
		for _, r := range rows {
			result += fmt.Sprint(r[0])
		}
		return err
	})
	if err != nil {
		return "", fmt.Errorf("read what the branch has answered with: %w", err)
	}
	return result, nil
}

// isUnfit reports whether an error is about rows that cannot be returned.
func isUnfit(err error) bool { return errors.As(err, &errUnfit{}) }
