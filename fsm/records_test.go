package fsm

import (
	"encoding/hex"
	"reflect"
	"testing"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
)

// The history's checksums are part of the replicated state and cover the bytes of each record, so
// every release must encode a transaction identically. This one sets every field.
func TestRecordEncodingIsStable(t *testing.T) {
	const want = "1ae6010a10018bcfe5680070008000000000000001100618012220010000000000000000000000000000000000000000" +
		"00000000000000000000002a4a0a0462616e6b12032d31301a2000000000000000000000000000000000000000000000" +
		"0000000000000000000020012801300138024002480150015a067265636f726462057472616365308094ebdc033a0b08" +
		"0110011a03776879200142060801100218034a020804520208055a03616e6e62036b65796a0a08011206726573756c74" +
		"722030313233343536373839616263646566303132333435363738396162636465667a0576616c7565"
	tx := &txn.Transaction{
		ID: someID, State: txn.Aborted, Interactive: true, Fingerprint: txn.Fingerprint{1}, Timeout: time.Second,
		Branches: []txn.Branch{{
			Participant: "bank", Payload: []byte("-10"), External: true, Vote: txn.VoteCommit, Receipt: txn.Done,
			Resolved: txn.Abort, Mode: txn.Deferred, Joined: true, Journaled: true, Record: "record", Trace: "trace",
		}},
		Reason: txn.Reason{Code: txn.ReasonVote, Branch: 1, Detail: "why", Retry: true},
		Staged: txn.Stamp{Index: 1, Epoch: 2, At: 3}, Decided: txn.Stamp{Index: 4}, Finished: txn.Stamp{Index: 5},
		Owner: txn.OwnerOf("ann"),
		Extra: &txn.Extra{
			Key: "key", Secret: "0123456789abcdef0123456789abcdef", Value: []byte("value"),
			Results: []txn.BranchResult{{Branch: 1, Result: []byte("result")}},
		},
	}
	b, err := marshal.Marshal(transactionRecord(tx))
	if err != nil || hex.EncodeToString(b) != want {
		t.Fatalf("%v\n got %x\nwant %s", err, b, want)
	}
	if got, err := decodeTransaction(someID, b); err != nil || !reflect.DeepEqual(got, tx) {
		t.Errorf("%v\n got %+v\nwant %+v", err, got, tx)
	}
	if _, err := decodeTransaction(idAt(beginning, 4711), b); err == nil {
		t.Error("the record was accepted for another txid")
	}
}

func TestCorruptRecordInMemoryPanics(t *testing.T) {
	defer func() {
		if recover() == nil {
			t.Error("the record was returned as a transaction")
		}
	}()
	item{id: someID, record: []byte("nonsense")}.transaction()
}

// An open transaction must keep only its own payloads in memory, and not the whole entry (R14).
func TestDecodedCommandSharesNoMemoryWithTheEntry(t *testing.T) {
	stage := txn.Stage{ID: someID, Branches: []txn.Branch{txn.NewBranch("bank", []byte("-10"))}}
	b, err := Encode(Entry{Header: someHeader, Commands: []Command{stage}})
	if err != nil {
		t.Fatal(err)
	}
	e, err := decode(b)
	clear(b)
	if err != nil || !reflect.DeepEqual(e.Commands, []Command{stage}) {
		t.Errorf("%v, %+v", err, e.Commands)
	}
}
