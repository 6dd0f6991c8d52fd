package kv

// These tests check R7, R8 and R9 under kill -9: everything that a process acknowledged before it
// was killed is in the file afterwards.

import (
	"bufio"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

const victimVariable = "KV_VICTIM_PATH"

// The child process prints one of these words for a branch before it commits or aborts it, and
// after each acknowledgement.
const (
	saysYes       = "yes"       // prepared
	saysEnding    = "ending"    // about to commit or abort
	saysCommitted = "committed" // acknowledged
	saysAborted   = "aborted"   // acknowledged
	enough        = 400         // lines until the victim is killed
	kills         = 5           // how many processes are killed on the same file
	victimCallers = 16          // callers in the victim
)

func TestAcknowledgedSurvivesKill(t *testing.T) {
	if path := os.Getenv(victimVariable); path != "" {
		runVictim(t, path)
		return
	}
	path := filepath.Join(t.TempDir(), "kv.db")
	said := map[txn.TxID]string{}
	for range kills {
		listen(t, path, said)
		checkAfterKill(t, path, said)
	}
}

// listen starts a child process, kills it while it is busy, and records its last report about each
// branch.
func listen(t *testing.T, path string, said map[txn.TxID]string) {
	t.Helper()
	victim := exec.Command(os.Args[0], "-test.run=^TestAcknowledgedSurvivesKill$")
	victim.Env = append(os.Environ(), victimVariable+"="+path)
	out, err := victim.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := victim.Start(); err != nil {
		t.Fatal(err)
	}
	lines := 0
	for scan := bufio.NewScanner(out); scan.Scan(); lines++ {
		if lines == enough {
			if err := victim.Process.Kill(); err != nil {
				t.Fatal(err)
			}
		}
		word, id, ok := strings.Cut(scan.Text(), " ")
		txid, err := txn.ParseTxID(id)
		if !ok || err != nil {
			continue // cut off by the kill
		}
		said[txid] = word
	}
	if err := victim.Wait(); err == nil || lines < enough {
		t.Fatalf("the child process exited before it was killed, after %d lines: %v", lines, err)
	}
}

// checkAfterKill checks the file against the child's reports, and commits the prepared branches.
func checkAfterKill(t *testing.T, path string, said map[txn.TxID]string) {
	t.Helper()
	s := openStore(t, path)
	defer s.Close() // openStore's cleanup also closes it, and checks the error.
	balanced(t, s)
	list, err := s.Recover(t.Context(), "c")
	if err != nil {
		t.Fatal(err)
	}
	waits := map[txn.TxID]bool{}
	for _, b := range list {
		waits[b.TxID] = true
	}
	for id, word := range said {
		b := participants.Branch{Cluster: "c", TxID: id, Number: 1}
		got, err := s.Status(t.Context(), b)
		if err != nil {
			t.Fatal(err)
		}
		want := map[string]participants.Status{
			saysYes:       participants.StatusPrepared,
			saysCommitted: participants.StatusCommitted,
			saysAborted:   participants.StatusAborted,
			saysEnding:    got, // any status is allowed
		}[word]
		if got != want || got == participants.StatusUnknown || waits[id] != (got == participants.StatusPrepared) {
			t.Errorf("the last word on %s was %q; it is %s, listed: %v", id, word, got, waits[id])
		}
	}
	for _, b := range list {
		b.Epoch = 2 // the next leader's epoch
		if err := s.Commit(t.Context(), b); err != nil {
			t.Errorf("commit after the crash: %v", err)
		}
		said[b.TxID] = saysCommitted
	}
	if n := len(s.locks); n != 0 {
		t.Errorf("%d keys are locked when nothing waits", n)
	}
	balanced(t, s)
}

// balanced checks that every transfer was atomic.
func balanced(t *testing.T, s *Store) {
	t.Helper()
	err := s.Read(t.Context(), func(at Snapshot) error {
		sum, err := at.Sum("")
		if err == nil && sum != 0 {
			err = fmt.Errorf("the accounts hold %d, want 0", sum)
		}
		return err
	})
	if err != nil {
		t.Error(err)
	}
}

// runVictim is the process that is killed.
func runVictim(t *testing.T, path string) {
	s, err := Open(t.Context(), path, hclog.NewNullLogger())
	if err != nil {
		t.Fatal(err)
	}
	var mu sync.Mutex
	say := func(word string, b participants.Branch) {
		mu.Lock()
		defer mu.Unlock()
		fmt.Fprintln(os.Stdout, word, b.TxID) // the parent counts lines
	}
	var all sync.WaitGroup
	for range victimCallers {
		all.Go(func() {
			for n := 0; ; n++ {
				b := transfer()
				if v, err := s.Prepare(t.Context(), b); err != nil || v.Kind != txn.VoteCommit {
					t.Error(v, err)
					return
				}
				say(saysYes, b)
				end, word := s.Commit, saysCommitted
				switch n % 3 {
				case 0:
					continue // Leave it prepared.
				case 1:
					end, word = s.Abort, saysAborted
				}
				say(saysEnding, b)
				if err := end(t.Context(), b); err != nil {
					t.Error(err)
					return
				}
				say(word, b)
			}
		})
	}
	all.Wait()
}

// transfer returns a branch that moves money between two new accounts.
func transfer() participants.Branch {
	id := participanttest.NewTxID(txn.Time(time.Now().UnixNano()))
	b := branch(fmt.Sprintf(`{"op": "add", "key": "%[1]s/from", "amount": -5}, {"op": "add", "key": "%[1]s/to", "amount": 5}`, id))
	b.TxID = id
	b.Epoch = 2
	return b
}
