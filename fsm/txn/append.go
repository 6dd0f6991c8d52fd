package txn

import (
	"slices"
	"strings"
)

// A participant has one branch in a transaction. If two parts of an application each add a message for one broker, the
// second payload is appended to the branch of the first.

// PartSeparator joins the payloads of an appended branch. It is the record separator of RFC 7464, and never occurs in JSON.
const PartSeparator = "\x1e"

// Contains reports whether the content with this digest is the branch's first or has been appended to it.
func (b Branch) Contains(d Digest) bool {
	for rest := b.Appended; rest != ""; rest = rest[len(d):] {
		if strings.HasPrefix(rest, string(d[:])) {
			return true
		}
	}
	return b.Digest == d
}

// AddBranch adds b to the branches of an open transaction, and may modify that slice. If the participant has a branch
// already, b's payload is appended to it, provided that b is Appendable. The errors are [ErrDuplicateBranch] and
// [ErrTooManyBranches].
func AddBranch(branches []Branch, b Branch) ([]Branch, error) {
	i := slices.IndexFunc(branches, func(own Branch) bool { return own.Participant == b.Participant })
	switch {
	case i < 0 && len(branches) < MaxBranches:
		return append(branches, b), nil
	case i >= 0 && (!b.Appendable || branches[i].Mode != Deferred): // Only a deferred branch cannot have been prepared.
		return nil, ErrDuplicateBranch
	case i < 0 || len(branches[i].Appended) >= MaxBranches*len(b.Digest):
		return nil, ErrTooManyBranches
	}
	own := &branches[i]
	own.Payload = slices.Concat(own.Payload, []byte(PartSeparator), b.Payload)
	own.Appended += string(b.Digest[:])
	return branches, nil
}
