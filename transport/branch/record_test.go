package branch

import (
	"slices"
	"testing"
)

// Records from the first release have no result or retry flag. They must still decode to the same
// votes.
func TestRecordsOfTheFirstRelease(t *testing.T) {
	m := message{digest: []byte("digest")}
	for raw, want := range map[string]Vote{
		`{"state":"prepared","digest":"ZGlnZXN0","payload":"eA==","holds":["seat"]}`: Yes(),
		`{"state":"read-only","digest":"ZGlnZXN0"}`:                                  ReadOnly(),
		`{"state":"committed","digest":"ZGlnZXN0"}`:                                  Yes(),
		`{"state":"aborted","reason":"sold out"}`:                                    No("sold out"),
	} {
		r, err := unmarshalRecord([]byte(raw))
		if err != nil {
			t.Errorf("%s: %v", raw, err)
			continue
		}
		if got, known, err := r.prepare(Fence{}, m); !known || err != nil || got != want {
			t.Errorf("%s is answered with %s, %t, %v; want %s", raw, got, known, err, want)
		}
		if again, err := r.marshal(); err != nil || !slices.Equal(again, []byte(raw)) {
			t.Errorf("%s is written as %s, %v", raw, again, err)
		}
	}
}
