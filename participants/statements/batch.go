package statements

import (
	"slices"

	"github.com/decree-tx/decree/participants/input"
)

// Batches reports whether a statement of the catalogue has "batch": true.
func (s Set) Batches() bool {
	for _, e := range s.Catalogue {
		if e.Batch {
			return true
		}
	}
	return false
}

// Batchable reports whether every statement of a payload is in the catalogue with "batch": true. It does not decode
// the arguments, so [Set.Parse] may still reject the payload.
func (s Set) Batchable(payload []byte) bool {
	var r request
	if input.EachField(payload, r.set) != nil {
		return false
	}
	alone := func(it item) bool { return it.SQL != "" || !s.Catalogue[it.Name].Batch }
	if len(r.statements) == 0 {
		return !alone(r.item)
	}
	return r.Name == "" && r.SQL == "" && !slices.ContainsFunc(r.statements, alone)
}
