package statements

import "encoding/json"

// Batches reports whether a statement of the catalogue has "batch": true.
func (s Set) Batches() bool {
	for _, e := range s.Catalogue {
		if e.Batch {
			return true
		}
	}
	return false
}

// MentionsBatch reports whether a statement in a driver's configuration has the field "batch", with any value.
// Releases without batches cannot read such a configuration.
func MentionsBatch(config []byte) bool {
	var c struct {
		Catalogue map[string]struct{ Batch json.RawMessage }
	}
	if json.Unmarshal(config, &c) != nil {
		return false
	}
	for _, e := range c.Catalogue {
		if e.Batch != nil {
			return true
		}
	}
	return false
}
