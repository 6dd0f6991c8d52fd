package statements

import "testing"

func TestBatchableNeedsEveryStatementToOptIn(t *testing.T) {
	set := Set{RawSQL: true, Catalogue: map[string]Entry{"yes": {SQL: "SELECT", Batch: true}, "no": {SQL: "SELECT"}}}
	for payload, want := range map[string]bool{
		`{"name": "yes"}`: true,
		`{"statements": [ {"name": "yes"} , {"Name": "yes"} ]}`: true,
		`{"statements": [{"name": "yes"}, {"name": "no"}]}`:     false,
		`{"statements": [{"name": "yes"}, {"sql": "SELECT"}]}`:  false,
		`{"statements": [{"name": "yes"}], "sql": "SELECT"}`:    false,
		`{"statements": []}`:            false,
		`{"name": "unknown"}`:           false,
		`{"name": "no", "batch": true}`: false,
		`{"name": "yes"`:                false,
	} {
		if got := set.Batchable([]byte(payload)); got != want {
			t.Errorf("%s: got %t, want %t", payload, got, want)
		}
	}
}

func BenchmarkPayload(b *testing.B) {
	set := Set{Catalogue: map[string]Entry{"debit": {Params: []string{"account", "amount"}, Batch: true}}}
	payload := []byte(`{"statements":[{"name":"debit","args":["a12345",10]}]}`)
	b.Run("Batchable", func(b *testing.B) {
		for b.Loop() {
			set.Batchable(payload)
		}
	})
	b.Run("Parse", func(b *testing.B) {
		for b.Loop() {
			if _, err := set.Parse(payload); err != nil {
				b.Fatal(err)
			}
		}
	})
}
