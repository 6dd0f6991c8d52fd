package history

import (
	"bytes"
	"errors"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/decree-tx/decree/fsm/txn"
)

func checkRecords(want, earlier *Checksums, records []Record) error {
	t := newTally(want)
	t.addEarlier(earlier)
	for _, r := range records {
		t.addRecord(r)
	}
	return t.check(0)
}

// Records arrive out of order, and expire in between.
func TestChecksumsMatchExactlyTheRecordsThatWereAdded(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		c := NewChecksums(View{Forgotten: noon})
		earlier, sinceEarlier := c.Clone(), 0
		var records []Record
		for n := range rapid.IntRange(1, 60).Draw(t, "steps") {
			at := noon.Add(time.Duration(n+rapid.IntRange(-10, 10).Draw(t, "offset")) * 20 * time.Second)
			switch rapid.IntRange(0, 9).Draw(t, "step") {
			case 0:
				c.Forget(at)
			case 1:
				earlier, sinceEarlier = c.Clone(), len(records)
			default:
				records = append(records, record(n+1, at))
				c.Add(records[len(records)-1])
			}
		}
		c, err := DecodeChecksums(c.Encode())
		if err := errors.Join(err, checkRecords(c, nil, records), checkRecords(c, earlier, records[sinceEarlier:])); err != nil {
			t.Fatal(err)
		}
		for i, r := range records {
			if !c.covers(r) {
				continue
			}
			others := append(records[:i:i], records[i+1:]...)
			changed := r
			changed.Data = bytes.ToUpper(r.Data)
			for what, wrong := range map[string][]Record{
				"missing":  others,
				"changed":  append(others[:len(others):len(others)], changed),
				"repeated": append(records[:len(records):len(records)], r),
			} {
				if err := checkRecords(c, nil, wrong); !errors.Is(err, ErrMismatch) {
					t.Fatalf("record %d is %s: %v", i, what, err)
				}
			}
		}
	})
}

func TestChecksumsStaySmallOverALongRetention(t *testing.T) {
	const minutes = 3 * maxPeriods
	c := NewChecksums(View{})
	var records []Record
	for n := range minutes {
		records = append(records, record(n+1, noon.Add(time.Duration(n)*time.Minute)))
		c.Add(records[n])
	}
	if err := checkRecords(c, nil, records); err != nil || len(c.periods) > maxPeriods {
		t.Fatalf("%d periods: %v", len(c.periods), err)
	}
	for _, p := range c.periods {
		if length := p.last.Sub(p.first); length > 2*minutes/maxPeriods*time.Minute {
			t.Fatalf("a period of %s would keep expired records for too long", length)
		}
	}
	if c.Forget(txn.Time(1) << 62); len(c.Encode()) != checksumsHead {
		t.Errorf("%d periods are left after everything has expired", len(c.periods))
	}
}
