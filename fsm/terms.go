package fsm

import (
	"bytes"
	"slices"

	"github.com/cespare/xxhash/v2"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/decree-tx/decree/fsm/internal/history"
	"github.com/decree-tx/decree/fsm/txn"
)

// The history store indexes a finished transaction under one term for each filter that selects it:
// its state, with its owner or any owner, and with one of its participants or any participant. A
// combination of filters is then as fast as one, even if each of them alone matches often. Each label has
// one more term, with the state alone, because most labels are unique and would otherwise multiply the index.

// termOf hashes a filter, in which an empty owner or participant means any. Terms are stored on
// disk, so the hash must not change.
func termOf(state txn.State, owner, participant []byte) history.Term {
	var buf [256]byte
	b := append(append(buf[:0], byte(state)), owner...)
	return history.Term(xxhash.Sum64(append(append(b, 0), participant...)))
}

// labelTerm hashes a state and a label, which is written as name=value. No owner is called txn.LabelEnd.
func labelTerm(state txn.State, label []byte) history.Term {
	return termOf(state, []byte(txn.LabelEnd), label)
}

// terms returns the index terms for the query. A stored transaction can match only if it has one term
// of each group. The result is empty if the query matches every stored transaction.
func (q Query) terms() (groups [][]history.Term) {
	states := slices.DeleteFunc([]txn.State{txn.Committed, txn.Aborted}, func(s txn.State) bool {
		return len(q.States) > 0 && !slices.Contains(q.States, s)
	})
	add := func(term func(txn.State) history.Term) {
		var group []history.Term
		for _, state := range states {
			group = append(group, term(state))
		}
		groups = append(groups, group)
	}
	for name, value := range q.Labels.All() {
		add(func(s txn.State) history.Term { return labelTerm(s, []byte(name+"="+value)) })
	}
	if len(states) < 2 || q.Owner.Known() || q.Participant != "" {
		add(func(s txn.State) history.Term { return termOf(s, []byte(q.Owner.String()), []byte(q.Participant)) })
	}
	return groups
}

// The numbers of the fields in fsm.proto that terms are made of.
const (
	recordTransactionField   = 3
	transactionStateField    = 2
	transactionBranchesField = 5
	transactionOwnerField    = 11
	transactionLabelsField   = 18
	branchParticipantField   = 1
)

// appendTerms appends the terms of an encoded transaction. It picks their fields from the record,
// because decoding all of it takes several times as long.
func appendTerms(terms []history.Term, record []byte) []history.Term {
	var (
		state  txn.State
		owner  []byte
		labels []byte
		buf    [8][]byte
	)
	participants := buf[:1] // the first is any participant
	for rest := firstField(record, recordTransactionField); len(rest) > 0; {
		var number protowire.Number
		var value []byte
		switch number, value, rest = nextField(rest); number {
		case transactionStateField:
			n, _ := protowire.ConsumeVarint(value)
			state = txn.State(n)
		case transactionBranchesField:
			participants = append(participants, firstField(value, branchParticipantField))
		case transactionOwnerField:
			owner = value
		case transactionLabelsField:
			labels = value
		}
	}
	for len(labels) > 0 {
		var label []byte
		label, labels, _ = bytes.Cut(labels, []byte(txn.LabelEnd))
		terms = append(terms, labelTerm(state, label))
	}
	for _, participant := range participants {
		terms = append(terms, termOf(state, nil, participant))
		if len(owner) > 0 {
			terms = append(terms, termOf(state, owner, participant))
		}
	}
	return terms
}

// nextField splits off the first field of an encoded message. The value has no length prefix. It
// returns zeros if the message is malformed.
func nextField(message []byte) (number protowire.Number, value, rest []byte) {
	number, kind, tag := protowire.ConsumeTag(message)
	if tag < 0 {
		return 0, nil, nil
	}
	rest = message[tag:]
	var size int
	if kind == protowire.BytesType {
		value, size = protowire.ConsumeBytes(rest)
	} else if size = protowire.ConsumeFieldValue(number, kind, rest); size >= 0 {
		value = rest[:size]
	}
	if size < 0 {
		return 0, nil, nil
	}
	return number, value, rest[size:]
}

// firstField returns the value of a field in an encoded message, or nil if it has none.
func firstField(message []byte, want protowire.Number) []byte {
	for len(message) > 0 {
		number, value, rest := nextField(message)
		if number == want {
			return value
		}
		message = rest
	}
	return nil
}
