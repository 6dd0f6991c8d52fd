package mysql

import (
	"errors"
	"testing"
)

func TestBatchSettingIsRejected(t *testing.T) {
	for field, want := range map[string]error{``: nil, `, "batch": true`: errBatch, `, "batch": false`: nil} {
		if err := (Driver{}).Check([]byte(`{"dsn": "env:A", "catalogue": {"batch": {"sql": "SELECT 1"` + field + `}}}`)); !errors.Is(err, want) {
			t.Errorf("%q: got %v, want %v", field, err, want)
		}
	}
}
