package commands

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/participants/loopback/ports"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// These tests check that common beginner errors get an accurate message and a remedy.

func TestBeginnerErrorsHaveRemedies(t *testing.T) {
	tier.From(t, tier.CI)
	node := newSingleNode(t)
	node.startAndLead(t)
	try := func(exit int, want string, args ...string) {
		t.Helper()
		got := run(t, nil, "", append(args, "--endpoints", node.grpc)...)
		if got.exit != exit || !strings.Contains(got.stdout+got.stderr, want) {
			t.Errorf("%v: exit %d, want %d with %q:\n%s%s", args, got.exit, exit, want, got.stdout, got.stderr)
		}
	}
	for _, endpoint := range []string{node.http, "http://" + node.http + "/", "http://" + node.grpc} {
		if got := run(t, nil, "", "tx", "list", "--endpoints", endpoint); got.exit != cli.ExitOK {
			t.Errorf("%s: exit %d, %s", endpoint, got.exit, got.stderr)
		}
	}
	try(cli.ExitUsage, "use single quotes, as in 'bank-a={...}'", "tx", "submit", "--branch", "bank-a={ops:[{op:add,key:alice,amount:1}]}")

	if got := run(t, nil, "", "status", "--endpoints", node.raft); got.exit != cli.ExitUnavailable || !strings.Contains(got.stderr, "this may be a Raft port; gRPC has another") {
		t.Errorf("the Raft port: exit %d, %s%s", got.exit, got.stdout, got.stderr)
	}
	try(cli.ExitUnavailable, "this cluster does not use TLS; remove --ca", "tx", "list", "--token", "abc")
	try(cli.ExitFailed, "add a branch with --branch NAME=", "tx", "submit")
	try(cli.ExitOK, "is registered", "participant", "put", "dice", "--driver", "sim")
	try(cli.ExitOK, "no participant dicee is registered; did you mean dice?", "tx", "list", "--participant", "dicee")
	try(cli.ExitNotFound, "did you mean dice?", "participant", "delete", "dicee")

	try(cli.ExitUsage, "use single quotes, as in '{...}'", "participant", "put", "bank-a", "--driver", "kv", "--config", "{path:/tmp/a.db}")

	// Without any quotes, bash makes two words of it, and so does a space.
	for _, torn := range [][]string{
		{"bank-a={ops:[op:add", "bank-a={ops:[key:alice}]}"}, {"bank-a={ops:[{op:add,", "key:alice}]}"},
	} {
		try(cli.ExitUsage, "the shell split; put single quotes around the whole value", "tx", "submit", "--branch", torn[0], torn[1])
	}
	const old = "018b2f19-e79e-7d6a-a56d-29feb6211b04"
	try(cli.ExitFailed, "for a new transaction, omit --txid", "tx", "submit", "--branch", "dice={}", "--txid", old)
	try(cli.ExitFailed, "check the participants' data", "tx", "inquire", old)

	try(cli.ExitUsage, "prefix the JSON with the participant's name and =", "tx", "submit", "--branch", "dice", "{}")
	if got := run(t, nil, "", "tx", "submit", "--branch", "dice={“a”:1}"); strings.Contains(got.stderr, "the shell") || !strings.Contains(got.stderr, "want plain double quotes") {
		t.Errorf("quotes of a word processor: %s", got.stderr)
	}
	for _, endpoints := range []string{node.grpc + ",", node.grpc + "\r", `"` + node.grpc + `"`, "127.0.0.1:1; " + node.grpc} {
		if got := run(t, nil, "", "participant", "list", "-q", "--endpoints", endpoints); got.stdout != "dice\n" {
			t.Errorf("%q: exit %d, %s", endpoints, got.exit, got.stderr)
		}
	}

	// A participant with a wrong address has an undelivered abort. Both suggested remedies must
	// work.
	try(cli.ExitOK, "is registered", "participant", "put", "mail", "--target", ports.ForTest(t))
	txid := mustTxID(t)
	try(cli.ExitAborted, "unavailable", "tx", "submit", "--txid", txid, "--wait", "decision", "--branch", "mail={}")
	try(cli.ExitFailed, "decree participant put mail --target HOST:PORT", "participant", "delete", "mail")
	try(cli.ExitOK, "", "tx", "resolve", txid, "--branch", "1", "--as", "aborted", "--reason", "wrong address", "--yes")
	try(cli.ExitOK, "mail is removed", "participant", "delete", "mail")

	for _, short := range []string{txid[:8] + "…" + txid[30:], txid[:8] + "..." + txid[30:], txid[:30]} {
		try(cli.ExitOK, txid, "tx", "show", short)
	}
	try(cli.ExitFailed, "malformed transaction id", "tx", "show", "00000000")
	try(cli.ExitOK, "txid", "tx", "begin", "--txid", txid[:35]+map[bool]string{true: "0", false: "1"}[txid[35] != '0'])
	try(cli.ExitUsage, " matches 2 transactions, such as ", "tx", "show", txid[:30])

	for _, since := range []string{txid, "2020-01-02 15:04 UTC", "2020-01-02 15:04:05.678", "2020-01-02T15:04:05.678Z", "2020-01-02T15:04:05.678+0100", "87600h0m0s"} {
		try(cli.ExitOK, txid, "tx", "list", "--since", since)
	}
	listed := strings.Split(run(t, nil, "", "tx", "list", "--endpoints", node.grpc).stdout, "\n")
	staged := strings.Fields(listed[1])[3]
	// --since compares the time in a txid, which can be in the minute before the one that is listed.
	later := mustTxID(t)
	try(cli.ExitOK, "txid", "tx", "begin", "--txid", later)
	try(cli.ExitOK, later, "tx", "list", "--since", staged[:len("2006-01-02T15:04")])
	try(cli.ExitOK, later, "tx", "list", "--since", staged)
}

func TestExistingCAIsNotOverwritten(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "certs")
	read := func() string {
		certificate, certificateErr := os.ReadFile(filepath.Join(dir, "ca.pem"))
		key, keyErr := os.ReadFile(filepath.Join(dir, "ca.key"))
		if err := errors.Join(certificateErr, keyErr); err != nil {
			t.Fatal(err)
		}
		return string(certificate) + string(key)
	}
	run(t, nil, "", "cert", "ca", "--dir", dir)
	first := read()
	if got := run(t, nil, "", "cert", "ca", "--dir", dir); got.exit != cli.ExitFailed || !strings.Contains(got.stderr, "the existing CA was kept") {
		t.Errorf("exit %d, %s", got.exit, got.stderr)
	}
	if read() != first {
		t.Error("the second run changed the CA's certificate or key")
	}
}
