package cluster

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"errors"
	"math"
	"reflect"
	"runtime"
	"strings"
	"testing"
)

// allocated returns how many bytes f allocates, including those that are freed again.
func allocated(f func()) int {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	f()
	runtime.ReadMemStats(&after)
	return int(after.TotalAlloc - before.TotalAlloc)
}

func frame(length uint32, body string) []byte {
	return append(binary.BigEndian.AppendUint32(nil, length), body...)
}

// FuzzInfo checks that decoding a frame allocates memory in proportion to the bytes received, regardless of
// the length that it claims, and that every decoded message survives a round trip.
func FuzzInfo(f *testing.F) {
	for _, v := range []any{
		infoRequest{Version: 1, ID: "n1", Incarnation: "x", Admit: &admission{ID: "n2", Incarnation: "y"}},
		infoResponse{Version: 1, ID: "n1", Phase: phaseMember, Founders: []founder{{"n1", "a:1", "x"}}, Members: []Member{{Peer: Peer{"n1", "a:1"}, Voter: true}}, Term: 7},
	} {
		var b bytes.Buffer
		if err := writeFrame(&b, v); err != nil {
			f.Fatal(err)
		}
		f.Add(b.Bytes())
	}
	f.Add([]byte{})
	f.Add(frame(math.MaxUint32, "{}"))
	f.Add(frame(maxFrame, "{}"))
	f.Add(frame(maxFrame+1, "{}"))
	f.Add(frame(4, "null"))
	f.Add(frame(20000, strings.Repeat("[", 20000)))
	many := `{"founders":[{}` + strings.Repeat(",{}", 20000) + `]}`
	f.Add(frame(uint32(len(many)), many))
	f.Fuzz(func(t *testing.T, sent []byte) {
		var q infoRequest
		var a infoResponse
		var qErr, aErr error
		n := allocated(func() {
			qErr = readFrame(bytes.NewReader(sent), &q)
			aErr = readFrame(bytes.NewReader(sent), &a)
		})
		// The three bytes "{}," decode to a founder or member of about 50 bytes, which is copied several
		// times as the slice grows.
		if n > 2*maxFrame+256*len(sent)+64<<10 {
			t.Fatalf("%d bytes of memory for %d that were sent", n, len(sent))
		}
		if qErr == nil {
			mustRoundTrip(t, q)
		}
		if aErr == nil {
			mustRoundTrip(t, a)
		}
	})
}

func mustRoundTrip[T any](t *testing.T, v T) {
	t.Helper()
	var b bytes.Buffer
	if err := writeFrame(&b, v); err != nil {
		if body, _ := json.Marshal(v); len(body) > maxFrame {
			return // escapes and zero fields made it longer than the input
		}
		t.Fatal(err)
	}
	sent := b.String()
	var back, again T
	if err := readFrame(&b, &back); err != nil {
		t.Fatal(err)
	}
	if err := writeFrame(&b, back); err != nil || b.String() != sent {
		t.Fatalf("%v\nsent %s\nback %s", err, sent, b.String())
	}
	// Compare two decoded copies, because an empty list decodes as nil.
	if err := readFrame(strings.NewReader(sent), &again); err != nil || !reflect.DeepEqual(back, again) {
		t.Fatalf("%v: %+v and %+v", err, back, again)
	}
}

// FuzzIdentity checks that a node.json is either rejected as corrupt or foreign, or has this node's id, an
// incarnation and a phase, and survives a round trip. A node that misread its identity could vote twice
// (R15).
func FuzzIdentity(f *testing.F) {
	for _, s := range []string{
		`{"version":1,"id":"n1","incarnation":"x","phase":"member","founders":[{"id":"n1","raft_address":"a:1","incarnation":"x"}]}`,
		`{"version":1,"id":"n1","incarnation":"x","phase":"empty"}`,
		`{"version":1,"id":"n2","incarnation":"x","phase":"empty"}`,
		`{"id":"n1","incarnation":"x","phase":"empty"}`,
		`{"version":2,"id":"n1","incarnation":"x","phase":"empty"}`,
		`{"version":1,"id":"n1","incarnation":"x","phase":"Member"}`,
		`{"version":1,"id":"n1","incarnation":"x","phase":"empty"}{}`,
		`{"version":1,"id":"n1","id":"n2","incarnation":"x","phase":"removed","disk":1}`,
		`{}`, `null`, ``,
	} {
		f.Add([]byte(s))
	}
	f.Fuzz(func(t *testing.T, raw []byte) {
		me, err := parseIdentity(raw, "d", "n1")
		if err != nil {
			if !errors.Is(err, ErrCorruptDir) && !errors.Is(err, ErrForeignDir) || !reflect.DeepEqual(me, identity{}) {
				t.Fatalf("refused with %v as %+v", err, me)
			}
			return
		}
		if me.ID != "n1" || me.Incarnation == "" || me.Phase.rank() < 0 || me.Version < 1 || me.Version > identityVersion {
			t.Fatalf("read as %+v", me)
		}
		written, err := json.Marshal(me)
		if err != nil {
			t.Fatal(err)
		}
		again, err := parseIdentity(written, "d", "n1")
		if err != nil || again.Phase != me.Phase || again.Incarnation != me.Incarnation || !samePeers(again.Founders, me.Founders) {
			t.Fatalf("%v\n got %+v\nwant %+v", err, again, me)
		}
	})
}
