package ports

// These tests check that each address is unused and is returned only once.

import (
	"net"
	"os"
	"os/exec"
	"runtime"
	"sync"
	"testing"

	"github.com/decree-tx/decree/participants/participanttest/tier"
)

func TestAnAddressIsGivenOutOnce(t *testing.T) {
	address := ForTest(t)
	runtime.GC()
	if _, err := claim(address); err == nil {
		t.Errorf("%s is given out again", address)
	}
	if err := Check(address); err != nil {
		t.Error(err)
	}
}

func TestAnAddressInUseIsNotGivenOut(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close() // the test is over
	if _, err := claim(l.Addr().String()); err == nil {
		t.Errorf("%s is given out", l.Addr())
	}
}

// A child process holds a copy of every socket between its fork and its exec.
func TestCheckedAddressesAreFreeWhileChildrenStart(t *testing.T) {
	tier.From(t, tier.CI)
	t.Setenv("GORACE", "atexit_sleep_ms=0") // With -race, each child would sleep for a second.
	var starters sync.WaitGroup
	for range 4 {
		starters.Go(func() {
			for range 25 {
				if err := exec.Command(os.Args[0], "-test.list=^$").Run(); err != nil {
					t.Error(err)
				}
			}
		})
	}
	done := make(chan struct{})
	go func() { starters.Wait(); close(done) }()
	defer func() { <-done }()
	for address := ForTest(t); ; {
		if err := Check(address); err != nil {
			t.Fatalf("an earlier check still occupies the address: %v", err)
		}
		select {
		case <-done:
			return
		default:
		}
	}
}
