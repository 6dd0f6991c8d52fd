package tx

import (
	"encoding/json"
	"reflect"
	"strings"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/participants/input"
	"github.com/decree-tx/decree/transport/client"
)

// FuzzTransactionFile checks that a file for `tx submit -f` is either rejected or yields its
// branches in order, each with exactly one payload: canonical JSON or raw bytes.
func FuzzTransactionFile(f *testing.F) {
	for _, s := range []string{
		`{"txid":"01890a5d-ac96-774b-bcce-b302099a8057","branches":[{"participant":"bank-a","json":{"b":1.10,"a":[9007199254740993]}}],"timeout":"5s","wait":"decision"}`,
		`{"branches":[{"participant":"a","payload":"Y3JlZGl0"},{"participant":"b"}],"wait":"WAIT_DELIVERY"}`,
		`{"branches":[{"participant":"a","payload":"Y3JlZGl0","json":null}]}`,
		`{"branches":[{"json":"\ud800<>&\u2028"}],"timeout":"-1s"}`,
		`{"branches":null,"wait":null}`, `{"wait":"soon"}`, `{"timeout":"5"}`, `null`, `{} {}`, ``,
		`{"branches":[{"json":` + strings.Repeat("[", 11000),
	} {
		f.Add([]byte(s))
	}
	f.Fuzz(func(t *testing.T, content []byte) {
		got, err := parseTransaction(content)
		if err != nil {
			return
		}
		// Accepted input must mean the same to encoding/json.
		var file struct {
			TxID     string
			Branches []struct {
				Participant string
				JSON        json.RawMessage
			}
		}
		text, err := input.JSON(content)
		if err != nil || json.Unmarshal(text, &file) != nil {
			t.Fatalf("accepted, and no JSON: %v", err)
		}
		if got.TxID != file.TxID || len(got.Branches) != len(file.Branches) || int(got.Wait) >= len(cli.WaitValues) {
			t.Fatalf("read as %+v", got)
		}
		for i, b := range file.Branches {
			if b.JSON == nil {
				continue
			}
			_, err := input.Canonical(b.JSON)
			if want := client.JSONText(b.Participant, b.JSON); err != nil || !reflect.DeepEqual(got.Branches[i], want) {
				t.Fatalf("branch %d is read as %+v, want %+v", i, got.Branches[i], want)
			}
		}
	})
}

// FuzzBranchFlags checks that --branch, --branch-bytes and --vote either cause a usage error or
// yield one branch or vote with the given name and bytes. It skips values that start with @, which
// name files.
func FuzzBranchFlags(f *testing.F) {
	for _, s := range []string{`bank-a={"a":1}`, `bank-a={`, `=1`, `a==`, `2=commit`, `0=abort`, `1=`, `65536=read-only`, ``, `a=@-`} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, argument string) {
		participant, content, _ := strings.Cut(argument, "=")
		if strings.HasPrefix(content, "@") && content != "@-" {
			return
		}
		p := &cli.Env{Stdin: strings.NewReader("from stdin")}
		if content == "@-" {
			content = "from stdin"
		}
		got, err := branches(p, branchFlags{bytes: []string{argument}})
		if want := []client.Branch{client.Bytes(participant, []byte(content))}; err == nil && !reflect.DeepEqual(got, want) {
			t.Fatalf("%q is read as %+v", argument, got)
		}
		p.Stdin = strings.NewReader("from stdin")
		if got, err = branches(p, branchFlags{json: []string{argument}}); err == nil {
			_, err := input.Canonical([]byte(content))
			if want := []client.Branch{client.JSONText(participant, []byte(content))}; err != nil || !reflect.DeepEqual(got, want) {
				t.Fatalf("%q is read as %+v (%v)", argument, got, err)
			}
		}
		if votes, err := parseVotes([]string{argument}); err == nil && (len(votes) != 1 || votes[0].Branch < 1) {
			t.Fatalf("%q is read as %+v", argument, votes)
		}
	})
}
