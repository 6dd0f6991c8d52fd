package certs

import (
	"bytes"
	"testing"
	"time"
)

func TestPEMWithCRLineEndsIsAccepted(t *testing.T) {
	withCR := func(p Pair, err error) Pair {
		if err != nil {
			t.Fatal(err)
		}
		lf, cr := []byte("\n"), []byte("\r")
		return Pair{Certificate: bytes.ReplaceAll(p.Certificate, lf, cr), Key: bytes.ReplaceAll(p.Key, lf, cr)}
	}
	authority := withCR(NewAuthority("test", time.Hour))
	pair := withCR(Issue(authority, Request{Identity: Identity{Role: Client, Name: "web"}, Lifetime: time.Minute}))
	if _, err := Open(Files{CA: string(authority.Certificate), Certificate: string(pair.Certificate), Key: string(pair.Key)}, nil); err != nil {
		t.Error(err)
	}
}
