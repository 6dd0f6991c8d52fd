package main

import (
	"context"
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/decree-tx/decree/transport/client"
	"github.com/decree-tx/decree/transport/loopback/ports"
)

// What is proven here: the mistakes of somebody's first hour are told as what they are, with
// the way out.

func TestMistakesOfTheFirstHour(t *testing.T) {
	node := newLone(t)
	node.startAndLead(t)
	try := func(exit int, want string, args ...string) {
		t.Helper()
		got := run(t, nil, "", append(args, "--endpoints", node.grpc)...)
		if got.exit != exit || !strings.Contains(got.stdout+got.stderr, want) {
			t.Errorf("%v: exit %d, want %d with %q:\n%s%s", args, got.exit, exit, want, got.stdout, got.stderr)
		}
	}
	if got := run(t, nil, "", "tx", "list", "--endpoints", node.http); got.exit != exitUnavailable || !strings.Contains(got.stderr, "it is an HTTP port, and gRPC has another") {
		t.Errorf("the HTTP port: exit %d, %s", got.exit, got.stderr)
	}
	try(exitUsage, "put single quotes around it all, 'bank-a={...}'", "tx", "submit", "--branch", "bank-a={ops:[{op:add,key:alice,amount:1}]}")

	if got := run(t, nil, "", "status", "--endpoints", node.raft); got.exit != exitUnavailable || !strings.Contains(got.stderr, "as a Raft port does: gRPC has another") {
		t.Errorf("the Raft port: exit %d, %s%s", got.exit, got.stdout, got.stderr)
	}
	try(exitUnavailable, "this cluster has no certificates: leave --ca", "tx", "list", "--token", "abc")
	try(exitFailed, "say what each participant is to do: --branch NAME=", "tx", "submit")
	try(exitOK, "is registered", "participant", "put", "dice", "--driver", "sim")
	try(exitOK, "no participant dicee is registered; did you mean dice?", "tx", "list", "--participant", "dicee")
	try(exitNotFound, "did you mean dice?", "participant", "delete", "dicee")

	try(exitUsage, "put single quotes around it all, '{...}'", "participant", "put", "bank-a", "--driver", "kv", "--config", "{path:/tmp/a.db}")

	// Without any quotes, bash makes two words of it, and so does a space.
	for _, torn := range [][]string{
		{"bank-a={ops:[op:add", "bank-a={ops:[key:alice}]}"}, {"bank-a={ops:[{op:add,", "key:alice}]}"},
	} {
		try(exitUsage, "the shell took apart: put single quotes around the whole of it", "tx", "submit", "--branch", torn[0], torn[1])
	}
	const old = "018b2f19-e79e-7d6a-a56d-29feb6211b04"
	try(exitFailed, "for a new transaction leave --txid out", "tx", "submit", "--branch", "dice={}", "--txid", old)
	try(exitFailed, "the participants' own data tell", "tx", "inquire", old)

	try(exitUsage, "put its participant and = before it", "tx", "submit", "--branch", "dice", "{}")
	if got := run(t, nil, "", "tx", "submit", "--branch", "dice={“a”:1}"); strings.Contains(got.stderr, "the shell") || !strings.Contains(got.stderr, "want plain double quotes") {
		t.Errorf("quotes of a word processor: %s", got.stderr)
	}
	for _, endpoints := range []string{node.grpc + ",", node.grpc + "\r", `"` + node.grpc + `"`, "127.0.0.1:1; " + node.grpc} {
		if got := run(t, nil, "", "participant", "list", "-q", "--endpoints", endpoints); got.stdout != "dice\n" {
			t.Errorf("%q: exit %d, %s", endpoints, got.exit, got.stderr)
		}
	}

	// A participant whose address is wrong is owed an abort, and both ways out work.
	try(exitOK, "is registered", "participant", "put", "mail", "--target", ports.ForTest(t))
	txid := mustTxID(t)
	try(exitAborted, "unavailable", "tx", "submit", "--txid", txid, "--wait", "decision", "--branch", "mail={}")
	try(exitFailed, "decree participant put mail --target HOST:PORT", "participant", "delete", "mail")
	try(exitOK, "", "tx", "resolve", txid, "--branch", "1", "--as", "aborted", "--reason", "wrong address", "--yes")
	try(exitOK, "mail is removed", "participant", "delete", "mail")

	for _, short := range []string{txid[:8] + "…" + txid[30:], txid[:8] + "..." + txid[30:], txid[:30]} {
		try(exitOK, txid, "tx", "show", short)
	}
	try(exitFailed, "malformed transaction id", "tx", "show", "00000000")
	try(exitOK, "txid", "tx", "begin", "--txid", txid[:35]+map[bool]string{true: "0", false: "1"}[txid[35] != '0'])
	try(exitUsage, " stands for 2 transactions, such as ", "tx", "show", txid[:30])

	for _, since := range []string{txid, "2020-01-02 15:04 UTC", "2020-01-02 15:04:05.678", "2020-01-02T15:04:05.678Z", "2020-01-02T15:04:05.678+0100", "87600h0m0s"} {
		try(exitOK, txid, "tx", "list", "--since", since)
	}
	listed := strings.Split(run(t, nil, "", "tx", "list", "--endpoints", node.grpc).stdout, "\n")
	staged := strings.Fields(listed[1])[3]
	try(exitOK, txid, "tx", "list", "--since", staged[:len("2006-01-02T15:04")])
	try(exitOK, "TXID", "tx", "list", "--since", staged)
}

func TestASecondAuthorityIsNotMade(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "certs")
	run(t, nil, "", "cert", "ca", "--dir", dir)
	if got := run(t, nil, "", "cert", "ca", "--dir", dir); got.exit != exitFailed || !strings.Contains(got.stderr, "the authority that is there is kept") {
		t.Errorf("exit %d, %s", got.exit, got.stderr)
	}
}

// TestStoppedOnce has the words that a client puts around an interrupt.
func TestStoppedOnce(t *testing.T) {
	ended := fmt.Errorf("%w: %w", context.Canceled, errStopped)
	for _, tt := range []struct {
		err  error
		want string
	}{
		{fmt.Errorf("%w (%w)", &client.Error{Reason: client.ErrUnavailable, Message: "cannot connect to a:1"}, ended), "cannot connect to a:1 (unavailable)\n"},
		{fmt.Errorf("the outcome of k1 is not known: %w", &client.Error{Reason: client.ErrCanceled, Message: "context canceled"}), "the outcome of k1 is not known\n"},
	} {
		var stderr strings.Builder
		p := &program{out: &printer{}, stderr: &stderr}
		p.report(fmt.Errorf("%w%w", tt.err, quiet{errStopped}))
		if want := "decree: stopped: " + tt.want; stderr.String() != want {
			t.Errorf("%q, want %q", stderr.String(), want)
		}
	}
}

// quiet is an error that is there, and says nothing.
type quiet struct{ error }

func (quiet) Error() string   { return "" }
func (q quiet) Unwrap() error { return q.error }
