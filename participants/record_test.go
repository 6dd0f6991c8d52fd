package participants

// TestSafetyRules in transport/branch tests the rules of Fence and Record, together with the SDK's
// implementation of them.

import (
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/decree-tx/decree/fsm/txn"
)

func id(at time.Time) txn.TxID {
	ms := at.UnixMilli()
	id := txn.TxID{6: 0x70, 8: 0x80}
	for i := range 6 {
		id[i] = byte(ms >> (40 - 8*i))
	}
	return id
}

var (
	noon    = time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)
	content = txn.NewBranch("bank", []byte("one")).Digest
)

func branch() Branch {
	return Branch{Cluster: "c", TxID: id(noon), Number: 1, Epoch: 7, Digest: content}
}

func TestResultIsBounded(t *testing.T) {
	long := strings.Repeat("x", txn.MaxResult)
	if got := ReadOnly().With(long); got.Kind != txn.VoteReadOnly || got.Result != long {
		t.Errorf("the longest result: %s %q", got.Kind, got.Reason)
	}
	if got, want := Yes().With(long+"x"), No("the result is 4097 bytes; the limit is 4096"); got != want {
		t.Errorf("one byte more: %+v, want %+v", got, want)
	}
}

func TestRefusedTruncatesReasonToValidUTF8(t *testing.T) {
	r := Refused(No("%s", strings.Repeat("x", txn.MaxReasonDetail-1)+"é"))
	if len(r.Reason) != txn.MaxReasonDetail-1 || !utf8.ValidString(r.Reason) {
		t.Fatalf("reason of %d bytes, valid UTF-8: %v", len(r.Reason), utf8.ValidString(r.Reason))
	}
}

func TestBranchValidateReportsEveryProblem(t *testing.T) {
	err := Branch{}.Validate()
	for _, want := range []string{"cluster", "transaction id", "number"} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("Validate = %v, want a word about the %s", err, want)
		}
	}
	if err := branch().Validate(); err != nil {
		t.Errorf("Validate of a good branch = %v", err)
	}
}
