package mysqlerr

import (
	"fmt"
	"io"
	"testing"

	"github.com/go-sql-driver/mysql"
)

func TestErrorsAreClassifiedByNumber(t *testing.T) {
	for _, tt := range []struct {
		numbers         []uint16
		state           string
		retryable, ends bool
	}{
		{[]uint16{1020, 1206, 1213, 1402, 1613, 1614}, "HY000", true, true},
		{[]uint16{1205, 1317, 1637, 1969, 3024, 3572}, "HY000", true, false},
		{[]uint16{3, 1021, 1030, 1037, 1041, 1114, 1197, 1226, 3019}, "HY000", true, false},
		{[]uint16{4081, 4082, 4139}, "HY000", false, false},
		{[]uint16{1644}, "40001", true, false},
		{[]uint16{1062, 1146, 1399, 1644}, "45000", false, false},
	} {
		for _, number := range tt.numbers {
			err := fmt.Errorf("wrapped: %w", &mysql.MySQLError{Number: number, SQLState: [5]byte([]byte(tt.state))})
			if Retryable(err) != tt.retryable || EndsTransaction(err) != tt.ends {
				t.Errorf("%v: retryable %t, ends the transaction %t", err, Retryable(err), EndsTransaction(err))
			}
		}
	}
	if !Retryable(&mysql.MySQLError{Number: 4139, Message: "The index file for table 't' is full"}) {
		t.Error("MariaDB's full index file is not retryable")
	}
	if Retryable(io.EOF) || EndsTransaction(io.EOF) {
		t.Error("a lost connection is classified like an error from the server")
	}
}
