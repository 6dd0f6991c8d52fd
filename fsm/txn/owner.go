package txn

import "unique"

// Owner identifies the caller that began a transaction. The name is opaque to this package, and the zero Owner
// is an anonymous caller. Names are interned, because a few owners have many transactions.
type Owner struct{ name unique.Handle[string] }

// OwnerOf returns the owner with a name, or the zero Owner if the name is empty.
func OwnerOf(name string) Owner {
	if name == "" {
		return Owner{}
	}
	return Owner{unique.Make(name)}
}

// String returns the name, which is empty for the zero Owner.
func (o Owner) String() string {
	if o == (Owner{}) {
		return ""
	}
	return o.name.Value()
}

// Known reports whether o is not anonymous.
func (o Owner) Known() bool { return o != Owner{} }

// Foreign reports whether o and by are different owners. It is false if either is anonymous.
func (o Owner) Foreign(by Owner) bool { return o.Known() && by.Known() && o != by }
