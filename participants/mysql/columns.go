package mysql

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/decree-tx/decree/participants/mysql/mysqlerr"
)

// class is a group of column types that need the same treatment of arguments.
type class int

const (
	unknownClass class = iota
	textClass          // and every other type that reads a string correctly
	integerClass
	decimalClass
	floatClass // single precision
	doubleClass
	bitClass
	binaryClass
	encodedClass // geometries and vectors, which are never text
	datetimeClass
	timestampClass
)

func classOfType(declared string) class {
	name, _, _ := strings.Cut(strings.ToLower(declared), " ")
	name, _, sized := strings.Cut(name, "(")
	switch name {
	case "tinyint", "smallint", "mediumint", "int", "bigint":
		return integerClass
	case "decimal":
		return decimalClass
	case "float", "double":
		if name == "float" && !sized { // the server rounds and compares FLOAT(M,D) by its decimals
			return floatClass
		}
		return doubleClass
	case "bit":
		return bitClass
	case "binary", "varbinary", "tinyblob", "blob", "mediumblob", "longblob":
		return binaryClass
	case "geometry", "point", "linestring", "polygon", "multipoint", "multilinestring", "multipolygon",
		"geometrycollection", "geomcollection", "vector":
		return encodedClass
	case "date", "datetime":
		return datetimeClass
	case "timestamp":
		return timestampClass
	}
	return textClass
}

// column is a column of a table or view, or a parameter of a procedure.
type column struct {
	name      string
	class     class
	invisible bool // an INSERT without a column list skips it
	clocked   bool // a DATETIME that the server fills with the session's local time
}

// relation names a table, view or procedure. An empty database is the session's.
type relation struct {
	database, name string
	procedure      bool
}

const (
	// columnsLifetime is how long a schema change can go unnoticed. The servers announce none.
	columnsLifetime = time.Second
	// maxCachedRelations bounds the cache, which starts again when it is full.
	maxCachedRelations = 1024
)

// columnCache holds the column types that were read recently. The zero value is empty.
type columnCache struct {
	mu      sync.Mutex
	entries map[relation]cachedColumns // guarded by mu
}

type cachedColumns struct {
	columns []column
	read    time.Time
}

// analyze finds the uses of a statement's placeholders, with column types from the given time or later.
func (c *columnCache) analyze(ctx context.Context, s *session, sql string, placeholders int, since time.Time) (a *analysis, err error) {
	described := map[relation][]column{}
	a = analyze(readTerms(sql, s.mode), placeholders, func(r relation) []column {
		if _, ok := described[r]; !ok && err == nil && !strings.EqualFold(r.name, "DUAL") {
			described[r], err = c.get(ctx, s, r, since)
		}
		return described[r]
	})
	return a, err
}

// get returns a relation's columns as they were at the given time or later. It returns none if
// the server refuses to describe the relation; the statement itself then reports the problem.
func (c *columnCache) get(ctx context.Context, s *session, r relation, since time.Time) ([]column, error) {
	c.mu.Lock()
	entry, ok := c.entries[r]
	c.mu.Unlock()
	if ok && !entry.read.Before(since) {
		return entry.columns, nil
	}
	entry.read = time.Now()
	columns, err := readColumns(ctx, s, r)
	if err != nil && (mysqlerr.Number(err) == 0 || mysqlerr.Retryable(err) || lostRole(err)) {
		return nil, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.entries == nil || len(c.entries) >= maxCachedRelations {
		c.entries = map[relation]cachedColumns{}
	}
	if entry.columns = columns; err == nil {
		c.entries[r] = entry
	} else {
		delete(c.entries, r)
	}
	return columns, nil
}

func readColumns(ctx context.Context, s *session, r relation) (columns []column, err error) {
	var rows []row
	switch {
	case r.procedure:
		rows, err = s.query(ctx, "SELECT parameter_name, dtd_identifier, '', '', '', '' FROM information_schema.parameters"+
			" WHERE specific_schema = COALESCE(NULLIF(?, ''), DATABASE()) AND specific_name = ? AND routine_type = 'PROCEDURE'"+
			" ORDER BY ordinal_position", r.database, r.name)
	case r.database == "":
		rows, err = s.query(ctx, s.noWait+"SHOW COLUMNS FROM "+quoteName(r.name))
	default:
		rows, err = s.query(ctx, s.noWait+"SHOW COLUMNS FROM "+quoteName(r.database)+"."+quoteName(r.name))
	}
	if err != nil {
		return nil, err
	}
	for _, row := range rows {
		var name, declared, unused, initial, extra string
		if err := row.scan(&name, &declared, &unused, &unused, &initial, &extra); err != nil {
			return nil, fmt.Errorf("read the columns of %s: %w", r.name, err)
		}
		c := column{name: name, class: classOfType(declared), invisible: strings.Contains(extra, "INVISIBLE")}
		automatic := strings.ToUpper(initial + extra)
		c.clocked = c.class != timestampClass && (strings.Contains(automatic, "CURRENT_TIMESTAMP") || strings.Contains(automatic, "NOW("))
		columns = append(columns, c)
	}
	return columns, nil
}
