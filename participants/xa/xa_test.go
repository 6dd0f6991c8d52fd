package xa

import "testing"

func TestConfiguration(t *testing.T) {
	traits := Driver{}.Traits()
	for config, want := range map[string]bool{``: false, `{}`: false, `{"missing": "damage"}`: false, `{"missing": "committed"}`: true} {
		if c := []byte(config); (Driver{}).Check(c) != nil || traits.PresumesCommit(c) != want || (traits.Promise(c) != "") != want {
			t.Errorf("%s must be valid, with a presumed commit and a promise: %t", config, want)
		}
	}
	if c := []byte(`{"markers": "create"}`); (Driver{}).Check(c) != nil || !traits.CreatesMarkers(c) || traits.CreatesMarkers(nil) {
		t.Error(`only "markers: create" must ask for the table`)
	}
	for config, want := range map[string]bool{``: true, `{"markers": "create"}`: true, `{"missing": "damage"}`: false, `{"missing": "committed"}`: false} {
		if traits.RequiresMarkers([]byte(config)) != want {
			t.Errorf("%s must require marker rows: %t", config, want)
		}
	}
	for _, config := range []string{`{"markers": "yes"}`, `{"missing": "commit"}`, `{"missing": true}`, `{"dsn": "env:X"}`, `[]`} {
		if (Driver{}).Check([]byte(config)) == nil {
			t.Errorf("%s was accepted", config)
		}
	}
}
