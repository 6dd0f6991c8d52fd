package backup

import (
	"bufio"
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"
	"testing/iotest"
	"time"

	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// These tests check that states of any size round-trip, and that any changed, missing or added byte
// is detected and reported with its offset.

func saved(t *testing.T, size int) (file, state []byte, h Header) {
	t.Helper()
	random := rand.New(rand.NewPCG(1, uint64(size)))
	state = make([]byte, size)
	for i := range state {
		state[i] = byte(random.Uint32())
	}
	h = Header{Cluster: "c", Index: 7, Epoch: 3, Time: time.Unix(1, 0).UTC(), Node: "n1", Version: "v", Level: 2, Saved: time.Unix(2, 0).UTC()}
	var b bytes.Buffer
	w, err := NewWriter(&b, h)
	if err != nil {
		t.Fatal(err)
	}
	for rest := state; len(rest) > 0; {
		n := min(len(rest), 1+random.IntN(300_000))
		if _, err := w.Write(rest[:n]); err != nil {
			t.Fatal(err)
		}
		rest = rest[n:]
	}
	if _, err := w.Close(); err != nil {
		t.Fatal(err)
	}
	return b.Bytes(), state, h
}

func read(file []byte) (state []byte, h Header, err error) {
	r, err := NewReader(bytes.NewReader(file))
	if err != nil {
		return nil, h, err
	}
	state, err = io.ReadAll(r)
	return state, r.Header, err
}

func TestReadsWhatWasWritten(t *testing.T) {
	for _, size := range []int{0, 1, chunkBytes - 1, chunkBytes, chunkBytes + 1, 3*chunkBytes + 12345} {
		file, state, h := saved(t, size)
		got, header, err := read(file)
		if err != nil || !bytes.Equal(got, state) || !reflect.DeepEqual(header, h) {
			t.Errorf("%d bytes: %v, %+v", size, err, header)
		}
	}
}

func TestEveryCorruptionIsDetected(t *testing.T) {
	tier.From(t, tier.CI)
	file, _, _ := saved(t, 3000)
	for i := range file {
		bad := bytes.Clone(file)
		bad[i] ^= 1 << (i % 8)
		checkDamage(t, bad, i)
		checkDamage(t, file[:i], i)
	}
	checkDamage(t, append(bytes.Clone(file), 0), len(file))
}

// checkDamage checks that corruption is reported at or before the given offset.
func checkDamage(t *testing.T, file []byte, at int) {
	t.Helper()
	_, _, err := read(file)
	var damage *DamageError
	switch {
	case errors.Is(err, ErrNotASnapshot) && at < len(magic)+4:
	case !errors.As(err, &damage):
		t.Errorf("damage at byte %d: %v", at, err)
	case damage.Offset > int64(at):
		t.Errorf("corruption at byte %d is reported at %d", at, damage.Offset)
	}
}

func TestFramesWithValidChecksumsAreCheckedToo(t *testing.T) {
	file, _, _ := saved(t, 2*chunkBytes)
	const frameBytes = chunkBytes + 8
	start := len(magic) + 4
	first := bytes.Index(file, []byte{0, 0x10, 0, 0}) // the length of a whole chunk
	a, b, rest := file[first:][:frameBytes], file[first+frameBytes:][:frameBytes], file[first+2*frameBytes:]
	var unknown bytes.Buffer
	w := &Writer{to: bufio.NewWriter(&unknown)}
	must(t, errors.Join(w.json(map[string]bool{"encrypted": true}), w.to.Flush()))
	for _, tt := range []struct {
		file []byte
		want string
	}{
		{slices.Concat(file[:first], b, a, rest), "the trailer records"},
		{slices.Concat(file[:first], a, rest), "the trailer records"},
		{slices.Concat(file, file), "unexpected data after the trailer"},
		{slices.Concat(file[:start], unknown.Bytes(), file[first:]), "cannot read the header"},
		{slices.Concat(file[:first], []byte{1, 0, 0, 0}), "but the limit is"},
		{file[:first+2], "truncated"},
	} {
		_, _, err := read(tt.file)
		wantError(t, err, tt.want)
	}
}

var errBroken = errors.New("the connection broke")

func failAfter(content []byte) io.Reader {
	return io.MultiReader(bytes.NewReader(content), iotest.ErrReader(errBroken))
}

func TestAFailedReadIsNotReportedAsCorruption(t *testing.T) {
	file, _, _ := saved(t, 10)
	for i := range len(file) + 1 {
		r, err := NewReader(failAfter(file[:i]))
		if err == nil {
			_, err = io.ReadAll(r)
		}
		if !errors.Is(err, errBroken) {
			t.Errorf("after %d bytes: %v", i, err)
		}
	}
}

func TestAFailedWriteStopsTheCopyOfTheState(t *testing.T) {
	r, to := io.Pipe()
	r.CloseWithError(errBroken)
	w, err := NewWriter(to, Header{})
	must(t, err)
	_, err = w.Write(make([]byte, chunkBytes))
	wantError(t, err, errBroken.Error())
}

func FuzzReader(f *testing.F) {
	f.Add([]byte(magic + "\x00\x00\x00\x01\x00\x00\x00\x02{}"))
	f.Fuzz(func(_ *testing.T, b []byte) {
		_, _, _ = read(b) // It must not panic or exhaust memory.
	})
}
