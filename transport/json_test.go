package transport

// These tests check that JSON is decoded without losing precision, that each error has a position,
// and that a branch has the same payload over HTTP and gRPC.

import (
	"errors"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/decree-tx/decree/participants/input"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/internal/apijson"
)

func TestReadJSON(t *testing.T) {
	payload := func(text string) *decreev1.NewBranch {
		return &decreev1.NewBranch{Participant: "a", Content: &decreev1.NewBranch_Payload{Payload: []byte(text)}}
	}
	rewritten := payload(`{"a":1,"b":9007199254740993}`)
	rewritten.WrittenJson = []byte(`{"b": 9007199254740993, "a": 1.0}`)
	for text, want := range map[string]*decreev1.SubmitRequest{
		`{"timeout":"5000ms","wait":"decision"}`:                                                        {Timeout: durationpb.New(5 * time.Second), Wait: decreev1.Wait_WAIT_DECISION},
		`{"timeout":"1 min 30 s","wait":"WAIT_DELIVERY"}`:                                               {Timeout: durationpb.New(90 * time.Second), Wait: decreev1.Wait_WAIT_DELIVERY},
		`{"timeout":"0.000000001s","wait":1}`:                                                           {Timeout: durationpb.New(1), Wait: decreev1.Wait_WAIT_DECISION},
		`{"timeout":"315576000000s","branches":null}`:                                                   {Timeout: &durationpb.Duration{Seconds: 315576000000}},
		`{"timeout":"","wait":null,"TxID":"x"}`:                                                         {Txid: "x"},
		`{"branches":[{"participant":"a","payload":"Yg=="}]}`:                                           {Branches: []*decreev1.NewBranch{payload("b")}},
		"\uFEFF{\"branches\":[{\"participant\":\"a\",\"json\":{\"b\": 9007199254740993, \"a\": 1.0}}]}": {Branches: []*decreev1.NewBranch{rewritten}},
		`{"branches":[{"participant":"a","json":null},{}]}`:                                             {Branches: []*decreev1.NewBranch{payload(`null`), {}}},
	} {
		var got decreev1.SubmitRequest
		if err := ReadJSON([]byte(text), &got); err != nil || !proto.Equal(&got, want) {
			t.Errorf("%s\n got %v, %v\nwant %v", text, &got, err, want)
		}
	}
}

func TestReadJSONDecodesExternalBranchResults(t *testing.T) {
	for text, want := range map[string]string{`{"id": 12345678901234567890}`: `{"id": 12345678901234567890}`, `"AP8="`: "\x00\xff", `null`: ""} {
		var got decreev1.CommitRequest
		if err := ReadJSON([]byte(`{"votes":[{"branch":1,"vote":"commit","result":`+text+`}]}`), &got); err != nil {
			t.Fatal(err)
		}
		if result := string(got.GetVotes()[0].GetResult()); result != want {
			t.Errorf("%s is %q, want %q", text, result, want)
		}
	}
}

func TestReadJSONReportsErrorPositions(t *testing.T) {
	for _, tt := range []struct {
		text, field string
		column      int
		want        string
	}{
		{`{"timeout":5}`, "timeout", 12, `such as "5s"`},
		{`{"timeout":"soon"}`, "timeout", 12, "want a duration"},
		{`{"wait":"never"}`, "wait", 9, "must be one of decision, delivery"},
		{`{"wait":"UNSPECIFIED"}`, "wait", 9, "must be one of decision, delivery"},
		{`{"txid":7}`, "txid", 9, "must be a string"},
		{`{"key":""}`, "key", 8, "must be a non-empty string"},
		{`{"key":null}`, "key", 8, "must be a non-empty string"},
		{`{"branches":{"participant":"a"}}`, "branches", 13, "must be an array"},
		{`{"branches":[7]}`, "branches[0]", 14, "must be an object"},
		{`{"branches":[{"participant":"a","jsn":1}]}`, "branches[0].jsn", 33, "did you mean json?"},
		{`{"branches":[{"json":1,"payload":"Yg=="}]}`, "branches[0].payload", 24, "cannot be combined with"},
		{`{"branches":[{"json":{"a":"\ud83d"}}]}`, "branches[0].json.a", 28, "unpaired"},
		{`{"branches":[{"json":{"a":1,"a":2}}]}`, "branches[0].json.a", 29, "duplicate key"},
	} {
		err := ReadJSON([]byte(tt.text), &decreev1.SubmitRequest{})
		var m *input.Mistake
		if !errors.As(err, &m) || m.Field != tt.field || m.Column != tt.column || !strings.Contains(m.Text, tt.want) {
			t.Errorf("%s: %v", tt.text, err)
		}
	}
	err := ReadJSON([]byte(`{"config":{"seed":12345678901234567890}}`), &decreev1.Participant{})
	if err == nil || !strings.Contains(err.Error(), "12345678901234567890 would be rounded") {
		t.Errorf("a seed that a Struct cannot hold: %v", err)
	}
}

// A branch's JSON is a google.protobuf.Value over gRPC and text elsewhere. Both must give the same
// payload, so that a retry over the other protocol is the same transaction.
func TestCanonicalJSONIsTheSameOverGRPCAndHTTP(t *testing.T) {
	for _, text := range []string{
		`{"b": [1.0, 1e15, 1e-7, 0.1, -0, 123456789012], "a": "<&>\u2028\u00e9\ud83d\ude00\u0000\n", "A": {"":null}}`, `"x"`, `[]`, `true`,
	} {
		v := &structpb.Value{}
		if err := v.UnmarshalJSON([]byte(text)); err != nil {
			t.Fatal(err)
		}
		over, err := apijson.Canonical(v, v.AsInterface())
		if err != nil {
			t.Fatal(err)
		}
		if here, err := input.Canonical([]byte(text)); err != nil || string(here) != string(over) {
			t.Errorf("%s: %s as text (%v), %s as a Value", text, here, err, over)
		}
	}
}

func TestCommitReadsBranchesAsSubmitDoes(t *testing.T) {
	const branches = `"branches":[{"participant":"a","json":{"b": 9007199254740993, "a": 1.0}},{"participant":"b","payload":"Yg=="}]`
	var submit decreev1.SubmitRequest
	var commit decreev1.CommitRequest
	err := errors.Join(
		ReadJSON([]byte(`{`+branches+`}`), &submit),
		ReadJSON([]byte(`{`+branches+`,"begin":{"external":["c"],"lock_timeout":"500ms","template":"t","started":true}}`), &commit),
	)
	want := &decreev1.CommitRequest{Branches: submit.GetBranches(), Begin: &decreev1.BeginRequest{
		External: []string{"c"}, LockTimeout: durationpb.New(time.Second / 2), Template: "t", Started: true,
	}}
	if err != nil || !proto.Equal(&commit, want) {
		t.Errorf("got %v, %v; want %v", &commit, err, want)
	}
}

func TestSummaryDoesNotRepeatTheTxID(t *testing.T) {
	text, err := WriteJSON(&decreev1.UnresolvedTransaction{Txid: "t", Transaction: &decreev1.Transaction{Txid: "t"}})
	if _, invalid := input.JSON(text); err != nil || invalid != nil {
		t.Errorf("%s: %v, %v", text, err, invalid)
	}
}
