package fsm

import (
	"bytes"
	"encoding/binary"
	"hash/crc32"
	"math"
	"reflect"
	"runtime"
	"testing"

	"github.com/hashicorp/raft"
	"google.golang.org/protobuf/proto"

	"github.com/decree-tx/decree/fsm/fsmpb"
	"github.com/decree-tx/decree/fsm/txn"
)

// perByte is how much a decoder may allocate for each byte of input (R14). The smallest message,
// two bytes, decodes to a struct of a few hundred. A length prefix that no data follows must not
// cause a large allocation.
const perByte = 256

// allocated is how many bytes f allocates, whether or not they are freed.
func allocated(f func()) int {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	f()
	runtime.ReadMemStats(&after)
	return int(after.TotalAlloc - before.TotalAlloc)
}

// FuzzDecode checks that no input makes the decoder panic or allocate disproportionately. An
// accepted entry must survive a round trip through Encode, and applying it must not halt or panic.
func FuzzDecode(f *testing.F) {
	for _, c := range everyCommand() {
		b, err := Encode(Entry{Header: someHeader, Commands: []Command{c}})
		if err != nil {
			f.Fatal(err)
		}
		f.Add(b)
	}
	f.Add([]byte{})
	f.Add([]byte{0x08, 0x02})
	f.Fuzz(func(t *testing.T, b []byte) {
		var e Entry
		var err error
		if n := allocated(func() { e, err = decode(b) }); n > perByte*len(b)+64<<10 {
			t.Fatalf("%d bytes of memory for %d of input", n, len(b))
		}
		if err != nil {
			return
		}
		again, err := Encode(e)
		if err != nil {
			t.Fatalf("decoded, but not encoded: %v", err)
		}
		if e2, err := decode(again); err != nil || !reflect.DeepEqual(e, e2) {
			t.Fatalf("%v\n got %+v\nwant %+v", err, e2, e)
		}
		m := newMachine(t)
		m.state.cluster = txn.Cluster{Epoch: e.Header.Epoch}
		if len(e.Commands) == 1 {
			if _, ok := e.Commands[0].(Lead); ok {
				m.state.cluster.Epoch--
			}
		}
		answer := m.Apply(&raft.Log{Index: 1, Term: e.Header.Epoch, Type: raft.LogCommand, Data: b}).(Applied)
		if answer.Err != nil || len(answer.Results) != len(e.Commands) {
			t.Fatalf("answered %+v", answer)
		}
		checkIndices(t, m)
	})
}

// FuzzRestore checks that no input makes Restore panic or allocate disproportionately. A rejected
// snapshot must change nothing, and an accepted one must be written back as the same state. Few
// inputs have a valid checksum, so each is also tried with a matching trailer.
func FuzzRestore(f *testing.F) {
	good := persist(f, populatedJournal(f).m)
	f.Add(good)
	f.Add(persist(f, New(Options{})))
	f.Add(good[:len(good)/2])
	f.Add([]byte{0, 0, 0, 0})
	f.Add(binary.BigEndian.AppendUint32(nil, math.MaxUint32))
	f.Add(binary.BigEndian.AppendUint32(nil, maxRecordBytes)) // a length without any data
	f.Fuzz(func(t *testing.T, b []byte) {
		tryRestore(t, b)
		tryRestore(t, withTrailer(b))
	})
}

func tryRestore(t *testing.T, b []byte) {
	t.Helper()
	m := newMachine(t)
	before := persist(t, m)
	var err error
	if n := allocated(func() { err = restore(m, b) }); n > perByte*len(b)+1<<20 {
		t.Fatalf("%d bytes of memory for %d of input", n, len(b))
	}
	if err != nil {
		if !bytes.Equal(persist(t, m), before) {
			t.Fatal("a refused snapshot changed the state")
		}
		return
	}
	checkIndices(t, m)
	written := persist(t, m)
	twin := newMachine(t)
	if err := restore(twin, written); err != nil {
		t.Fatalf("restored, but not again: %v", err)
	}
	if !bytes.Equal(persist(t, twin), written) {
		t.Fatal("two snapshots of one state")
	}
}

// withTrailer returns the complete records of b, followed by a trailer with the correct counts and
// checksum.
func withTrailer(b []byte) []byte {
	var out []byte
	trailer := new(fsmpb.Trailer)
	for len(b) >= 4 {
		n := int(binary.BigEndian.Uint32(b))
		if n > len(b)-4 {
			break
		}
		r := new(fsmpb.Record)
		if proto.Unmarshal(b[4:4+n], r) != nil || r.GetTrailer() != nil {
			break
		}
		if r.GetParticipant() != nil {
			trailer.Participants++
		}
		if r.GetTransaction() != nil {
			trailer.Transactions++
		}
		out, b = append(out, b[:4+n]...), b[4+n:]
	}
	trailer.Crc32C = crc32.Checksum(out, castagnoli)
	return appendRecord(out, &fsmpb.Record{Kind: &fsmpb.Record_Trailer{Trailer: trailer}})
}
