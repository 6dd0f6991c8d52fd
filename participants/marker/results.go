package marker

import "strconv"

// A branch's result is stored in decree_branch under keys that start with the branch's GID, so it
// is deleted with the marker row. ParseGID rejects these keys, so they are never mistaken for
// branches.

const resultKey = "_result_"

// ResultRange returns the exclusive bounds of the keys of a branch's results.
func (b Branch) ResultRange() (after, before string) {
	return b.GID() + resultKey, b.GID() + resultKey + "a" // digits follow, or a minus sign
}

// PostgresResultKey is the key of a result in PostgreSQL. It ends with the result's lock.
func (b Branch) PostgresResultKey(result string) string {
	return b.GID() + resultKey + strconv.FormatInt(b.PostgresResultLock(result), 10)
}

// PostgresResultLock is the key of the advisory lock on the branch's name with a result.
func (b Branch) PostgresResultLock(result string) int64 {
	return postgresLock("result\x00" + b.GID() + "\x00" + result)
}

// MySQLResultKey is the key of one part of a result in MariaDB and MySQL. part must be 1 to 9.
func (b Branch) MySQLResultKey(part int) string { return b.GID() + resultKey + strconv.Itoa(part) }
