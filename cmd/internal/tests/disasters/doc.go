// Package disasters has only tests. They roll back or delete the data directories of real nodes under load, recover
// as an operator would, and check the result against the data in PostgreSQL and MariaDB (R19).
package disasters
