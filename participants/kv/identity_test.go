package kv

// These tests check that the driver uses only the registered file. If that is missing, the driver
// waits for it and never creates a replacement.

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/hashicorp/go-hclog"
	"go.etcd.io/bbolt"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// registration returns a new registration for the file at path.
func registration(path string) participants.Registration {
	return participants.Registration{Name: "vault", Driver: "kv", Config: fmt.Appendf(nil, `{"path": %q}`, path)}
}

// register probes the file, as a leader does.
func register(t *testing.T, d *Driver, r participants.Registration) participants.Registration {
	t.Helper()
	identity, err := d.Probe(t.Context(), r, hclog.NewNullLogger())
	if err != nil {
		t.Fatal(err)
	}
	r.Identity, r.Revision = identity, 7
	return r
}

// opened opens the registration's store and closes it when the test ends.
func opened(t *testing.T, d *Driver, r participants.Registration) *Store {
	t.Helper()
	p, err := d.Open(t.Context(), r, hclog.NewNullLogger())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := p.Close(); err != nil {
			t.Error(err)
		}
	})
	return p.(*user).Store
}

// expectMissing checks that the registered file is reported as missing, and that no file is
// created.
func expectMissing(t *testing.T, d *Driver, r participants.Registration, path string, words ...string) {
	t.Helper()
	before, _ := os.ReadDir(filepath.Dir(path))
	_, err := d.Open(t.Context(), r, hclog.NewNullLogger())
	if !errors.Is(err, ErrElsewhere) {
		t.Fatalf("Open = %v, want ErrElsewhere", err)
	}
	for _, word := range words {
		if !strings.Contains(err.Error(), word) {
			t.Errorf("%q is not in: %v", word, err)
		}
	}
	if after, _ := os.ReadDir(filepath.Dir(path)); len(after) != len(before) {
		t.Errorf("%d files where %d were", len(after), len(before))
	}
}

func TestMissingRegisteredFileIsNotRecreated(t *testing.T) {
	home := filepath.Join(t.TempDir(), "vault.db")
	n1, n2 := &Driver{Node: "n1"}, &Driver{Node: "n2"}
	r := register(t, n1, registration(home))
	t.Run("at home", func(t *testing.T) {
		do(t, opened(t, n1, r), `{"op": "add", "key": "alice", "amount": 100}`)
	})

	// On another machine, the path first has no file, and then a different file.
	away := filepath.Join(t.TempDir(), "vault.db")
	there := r
	there.Config = registration(away).Config
	expectMissing(t, n2, there, away, "n2", "n1 leads", away)
	if again := register(t, n2, there); again.Identity != r.Identity {
		t.Errorf("registered again on n2: %+v; want it as it was", again)
	}
	expectMissing(t, n2, there, away)
	other := register(t, n2, registration(away))
	expectMissing(t, n2, there, away, "a different file", other.Identity)
	t.Run("in use", func(t *testing.T) {
		opened(t, n2, other)
		expectMissing(t, n2, there, away, "a different file", other.Identity)
	})

	// A copy of the registered file is accepted as soon as it appears.
	content, err := os.ReadFile(home)
	if err == nil {
		err = os.WriteFile(away, content, 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	if got := value(t, opened(t, n2, there), "alice"); got != "100" {
		t.Errorf("alice has %s, want 100", got)
	}
}

// A registration from an older release has no identity. It works with any existing file, and gets
// that file's identity when it is registered again.
func TestRegistrationWithoutIdentity(t *testing.T) {
	path, waiting := written(t)
	changeRows(t, path, func(tx *bbolt.Tx) error { return tx.Bucket(metaBucket).Delete(identityKey) })
	old := registration(path)
	old.Revision = 3
	d := &Driver{Node: "n1"}
	if got := value(t, opened(t, d, old), "key-0"); len(got) != 1000 {
		t.Errorf("key-0 = %.20s", got)
	}
	r := register(t, d, old)
	if !strings.HasSuffix(r.Identity, "/n1") {
		t.Errorf("identity %q, want one of n1", r.Identity)
	}
	if err := opened(t, d, r).Commit(t.Context(), waiting); err != nil {
		t.Error(err)
	}

	away := filepath.Join(t.TempDir(), "vault.db")
	old.Config = registration(away).Config
	expectMissing(t, d, old, away, "register it again")
	if again := register(t, d, old); again.Identity != "" {
		t.Errorf("without a file it got the identity %s", again.Identity)
	}
	expectMissing(t, d, old, away)
}

// Two participants with the same file share its locks, even within one transaction.
func TestTwoNamesOfAFileShareItsLocks(t *testing.T) {
	d, path := new(Driver), filepath.Join(t.TempDir(), "vault.db")
	first := register(t, d, registration(path))
	second := register(t, d, registration(path))
	if first.Identity != second.Identity {
		t.Fatalf("identities %s and %s of one file", first.Identity, second.Identity)
	}
	one, other := opened(t, d, first), opened(t, d, second)
	b := branch(`{"op": "add", "key": "alice", "amount": 1}`)
	prepare(t, one, b)
	b.Number = 2
	if reason := refused(t, other, b); !strings.Contains(reason, b.TxID.String()) {
		t.Errorf("refused because %s, want the lock of the transaction itself", reason)
	}
}

// The next call notices that an open file has gone. The store resumes when the file or a copy is
// put back.
func TestStoreResumesWhenItsFileIsRestored(t *testing.T) {
	path := filepath.Join(t.TempDir(), "vault.db")
	aside := path + ".aside"
	d := new(Driver)
	r := register(t, d, registration(path))
	s := opened(t, d, r)
	do(t, s, `{"op": "add", "key": "alice", "amount": 100}`)
	held := branch(`{"op": "add", "key": "alice", "amount": -30}`)
	prepare(t, s, held)

	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	misses := func(what string) {
		t.Helper()
		if err := s.Commit(t.Context(), held); !errors.Is(err, ErrElsewhere) {
			t.Errorf("%s: commit = %v, want ErrElsewhere", what, err)
		}
		if _, err := s.Recover(t.Context(), held.Cluster); !errors.Is(err, ErrElsewhere) {
			t.Errorf("%s: recover = %v, want ErrElsewhere", what, err)
		}
	}
	must(os.Rename(path, aside))
	misses("moved")
	must(openStore(t, path).Close())
	misses("another one in its place")
	content, err := os.ReadFile(aside)
	must(err)
	must(os.WriteFile(path+".copy", content, 0o600))
	must(os.Rename(path+".copy", path))
	if list, err := s.Recover(t.Context(), held.Cluster); err != nil || len(list) != 1 {
		t.Errorf("replaced by a copy: recover = %v, %v; want the branch", list, err)
	}
	must(s.Commit(t.Context(), held))
	must(os.Remove(path))
	misses("removed")
	must(os.Rename(aside, path)) // as it was before the commit
	must(s.Commit(t.Context(), held))
	if got := value(t, s, "alice"); got != "70" {
		t.Errorf("alice has %s, want 70", got)
	}
}

// The file can return between the check that misses it and the attempt to open a copy. The
// store must then recognize its own file instead of waiting for its own lock.
func TestFileReturnsBeforeCopyIsOpened(t *testing.T) {
	s := openStore(t, filepath.Join(t.TempDir(), "vault.db"))
	if err := s.reopenCopy(); err != nil {
		t.Fatalf("reopenCopy = %v, want no error", err)
	}
	do(t, s, `{"op": "add", "key": "alice", "amount": 100}`)
	if got := value(t, s, "alice"); got != "100" {
		t.Errorf("alice has %s, want 100", got)
	}
}

// The file is repeatedly removed and put back, sometimes as a copy, while callers retry. Every
// deposit must be applied exactly once.
func TestFileComesBackUnderLoad(t *testing.T) {
	const callers, deposits = 4, 5
	path := filepath.Join(t.TempDir(), "vault.db")
	s := openStore(t, path)
	var work sync.WaitGroup
	for range callers {
		work.Go(func() {
			for range deposits {
				b := branch(`{"op": "add", "key": "total", "amount": 1}`)
				for !t.Failed() { // a caller that failed may hold the key forever
					v, err := s.Prepare(t.Context(), b)
					if err == nil && v.Kind == txn.VoteCommit {
						break
					}
					if err == nil {
						b = branch(`{"op": "add", "key": "total", "amount": 1}`) // another held the key
					} else if !errors.Is(err, ErrElsewhere) {
						t.Error(err)
						return
					}
				}
				for !t.Failed() {
					err := s.Commit(t.Context(), b)
					if err == nil {
						break
					}
					if !errors.Is(err, ErrElsewhere) {
						t.Error(err)
						return
					}
				}
			}
		})
	}
	for round := range 4 {
		aside := fmt.Sprint(path, ".", round)
		err := os.Rename(path, aside)
		if err == nil {
			// Once a call has reported that the file is gone, nothing more is written to it.
			if _, err := s.Recover(t.Context(), "c"); !errors.Is(err, ErrElsewhere) {
				t.Errorf("moved: recover = %v, want ErrElsewhere", err)
			}
			if round%2 == 0 {
				err = os.Rename(aside, path)
			} else {
				var content []byte
				content, err = os.ReadFile(aside)
				err = errors.Join(err, os.WriteFile(aside+".copy", content, 0o600), os.Rename(aside+".copy", path))
			}
		}
		if err != nil {
			t.Error(err)
		}
	}
	work.Wait()
	if got := value(t, s, "total"); got != fmt.Sprint(callers*deposits) {
		t.Errorf("the total is %s, want %d", got, callers*deposits)
	}
}

// Registering a new file at the same path opens that file, even while the old one is still open.
func TestReplacementFileCanBeRegistered(t *testing.T) {
	path := filepath.Join(t.TempDir(), "vault.db")
	d := &Driver{}
	r := register(t, d, registration(path))
	t.Run("open", func(t *testing.T) {
		opened(t, d, r)
		if err := os.Remove(path); err != nil {
			t.Fatal(err)
		}
		next := register(t, d, registration(path))
		if next.Identity == r.Identity {
			t.Fatal("the file that is gone is registered again")
		}
		r = next
	})
	do(t, opened(t, d, r), `{"op": "add", "key": "alice", "amount": 100}`)
}
