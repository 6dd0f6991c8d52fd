package storage

// These tests corrupt a bit or a sector anywhere in a data directory. The directory must then either be
// rejected or return the same entries, term, vote and snapshot metadata as before (R10, R15).

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/decree-tx/decree/participants/participanttest/testseed"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// dumpState returns, as text, everything that a node reads from the directory at startup.
func dumpState(f Dir) (string, error) {
	found, err := f.Inspect()
	if err != nil {
		return "", err
	}
	s, err := f.Open(hclog.NewNullLogger())
	if err != nil {
		return "", err
	}
	defer s.Close()
	var b strings.Builder
	fmt.Fprint(&b, string(found.Identity), found.Used)
	first, err1 := s.FirstIndex()
	last, err2 := s.LastIndex()
	for i := first; i <= last; i++ {
		var l raft.Log
		if err := s.GetLog(i, &l); err != nil {
			return "", err
		}
		fmt.Fprint(&b, "\n", l.Index, l.Term, l.Type, len(l.Data), crc32.ChecksumIEEE(l.Data), l.Extensions, l.AppendedAt.UnixNano())
	}
	term, err3 := s.GetUint64(KeyCurrentTerm)
	voted, err4 := s.GetUint64(KeyLastVoteTerm)
	vote, err5 := s.Get(KeyLastVoteCand)
	fmt.Fprint(&b, "\n", term, voted, string(vote))
	list, err6 := s.Snapshots().List()
	for _, meta := range list {
		fmt.Fprint(&b, "\n", meta.Index, meta.Term, meta.Configuration, meta.ConfigurationIndex)
	}
	return b.String(), errors.Join(err1, err2, err3, err4, err5, err6)
}

// populatedDir creates a directory with a snapshot and a log that has been compacted and has had conflicting
// entries replaced.
func populatedDir(t *testing.T, kind LogStore) Dir {
	t.Helper()
	f := Dir{dir: filepath.Join(memoryDir(t), "n1"), kind: kind, segment: 16 << 10, fs: smallFileSystem()}
	s, closeStore := mustOpen(t, f)
	must(t, s.PutIdentity([]byte("n1")), s.SetUint64(KeyCurrentTerm, 77))
	for i := uint64(1); i <= 300; i += 3 {
		must(t, s.StoreLogs(entries(i, i+2, int(i%40))))
	}
	members := raft.Configuration{Servers: []raft.Server{{ID: "n1", Address: "n1:7000"}, {ID: "n2", Address: "n2:7000"}}}
	_, transport := raft.NewInmemTransport("")
	sink, err := s.Snapshots().Create(1, 200, 41, members, 7, transport)
	must(t, err)
	_, err = sink.Write([]byte("the state"))
	must(t, err, sink.Close())
	must(t, s.DeleteRange(1, 150), s.DeleteRange(280, 300), s.StoreLogs(entries(280, 290, 5)),
		s.SetUint64(KeyLastVoteTerm, 77), s.Set(KeyLastVoteCand, []byte("n2")), s.StoreLog(testEntry(291, 4000)), s.StoreLog(testEntry(292, 30)))
	closeStore()
	return f
}

const corruptionsPerFile = 60

func TestCorruptionIsDetectedOrHarmless(t *testing.T) {
	tier.From(t, tier.CI)
	onBothLogStores(t, func(t *testing.T, kind LogStore) {
		f := populatedDir(t, kind)
		stopped := copyDir(t, f.dir)
		s, _ := mustOpen(t, f)
		must(t, s.StoreLog(testEntry(293, 30)), s.StoreLog(testEntry(294, 300)))
		killed := copyDir(t, f.dir)
		seed := testseed.Get()
		rng := rand.New(rand.NewPCG(seed, 0))
		t.Logf("seed %d", seed)
		t.Run("a bit", func(t *testing.T) {
			corruptEachFile(t, rng, f, killed, func(raw []byte, at int) { raw[at] ^= 1 << rng.IntN(8) })
		})
		t.Run("a sector", func(t *testing.T) {
			corruptEachFile(t, rng, f, stopped, func(raw []byte, at int) {
				lost := raw[at/sectorSize*sectorSize : min(at/sectorSize*sectorSize+sectorSize, len(raw))]
				clear(lost)
				if rng.IntN(2) == 0 { // a misdirected write
					copy(lost, raw[rng.IntN(len(raw)/sectorSize+1)*sectorSize:])
				}
			})
		})
	})
}

// corruptEachFile corrupts each file of a copy of intact at random offsets, one at a time.
func corruptEachFile(t *testing.T, rng *rand.Rand, f Dir, intact string, damage func(raw []byte, at int)) {
	t.Helper()
	f.dir = filepath.Join(memoryDir(t), "n1")
	must(t, os.CopyFS(f.dir, os.DirFS(intact)))
	want, err := dumpState(f)
	must(t, err, os.RemoveAll(f.dir), os.CopyFS(f.dir, os.DirFS(intact)))
	rejected := 0
	must(t, filepath.WalkDir(intact, func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		raw, err := os.ReadFile(path)
		// Package cluster verifies the state and the identity, and tests damage to them.
		if err != nil || len(raw) == 0 || d.Name() == snapshotState || d.Name() == IdentityFile {
			return err
		}
		var nonZero []int // offsets
		for at, b := range raw {
			if b != 0 {
				nonZero = append(nonZero, at)
			}
		}
		name, err := filepath.Rel(intact, path)
		must(t, err)
		for range corruptionsPerFile {
			at := nonZero[rng.IntN(len(nonZero))]
			if rng.IntN(4) == 0 {
				at = rng.IntN(len(raw))
			}
			damaged := slices.Clone(raw)
			damage(damaged, at)
			must(t, os.WriteFile(filepath.Join(f.dir, name), damaged, 0o600))
			if _, err := f.Inspect(); errors.Is(err, ErrCorruptDir) {
				rejected++
				must(t, os.WriteFile(filepath.Join(f.dir, name), raw, 0o600))
				continue
			}
			if got, err := dumpState(f); got != want && !errors.Is(err, ErrCorruptDir) {
				t.Errorf("byte %d of %s (%d bytes): %v\n got %s\nwant %s", at, name, len(raw), err, got, want)
			}
			must(t, os.RemoveAll(f.dir), os.CopyFS(f.dir, os.DirFS(intact)))
		}
		return nil
	}))
	if rejected == 0 {
		t.Error("no damage was detected, so the test checked nothing")
	}
}

// A corrupt key in a branch page must be detected before bbolt opens the file for writing, because bbolt would
// panic on its own goroutine.
func TestCorruptBranchPageIsDetectedOrHarmless(t *testing.T) {
	tier.From(t, tier.CI)
	f := populatedDir(t, BoltDB)
	want, err := dumpState(f)
	must(t, err)
	intact := copyDir(t, f.dir)
	raw, err := os.ReadFile(f.path(boltFile))
	must(t, err)
	rejected, size := 0, os.Getpagesize()
	for page := 2 * size; page < len(raw); page += size {
		if binary.NativeEndian.Uint16(raw[page+8:]) != pageBranch {
			continue
		}
		count := int(binary.NativeEndian.Uint16(raw[page+10:]))
		keys := page + pageHeader + count*pageElement // each key has eight bytes
		_, step := crashPoints()
		for at := keys + step - 1; at < keys+count*8; at += step {
			damaged := slices.Clone(raw)
			damaged[at] ^= 1 << (at % 8)
			must(t, os.WriteFile(f.path(boltFile), damaged, 0o600))
			if _, err := f.Inspect(); errors.Is(err, ErrCorruptDir) {
				rejected++
				continue
			}
			if got, err := dumpState(f); err != nil || got != want {
				t.Errorf("byte %d: %v\n got %s\nwant %s", at, err, got, want)
			}
			must(t, os.RemoveAll(f.dir), os.CopyFS(f.dir, os.DirFS(intact)))
		}
	}
	if rejected == 0 {
		t.Error("no corruption was detected, so the test checked nothing")
	}
}
