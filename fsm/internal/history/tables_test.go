package history

import (
	"errors"
	"math/rand/v2"
	"reflect"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// A false alarm would keep a healthy node from starting, whatever flushes and compactions have made of its tables.
func TestIntactTablesPassTheCheck(t *testing.T) {
	tier.From(t, tier.CI)
	t.Logf("-history.seed=%d", *seed)
	synctest.Test(t, func(t *testing.T) {
		random := rand.New(rand.NewPCG(*seed, 0))
		f := newFixture(t, vfs.NewMem())
		expired := 0
		for range 100 {
			switch random.IntN(6) {
			case 0, 1:
				f.fill(1 + random.IntN(300))
			case 2:
				must(t, f.Put(nil, f.Index()+1)) // The next table has only the range key.
			case 3:
				expired += random.IntN(len(f.records) - expired + 1)
				f.expire(noon.Add(time.Duration(expired) * time.Second))
			case 4:
				f.updatePostings()
			case 5:
				db := []*pebble.DB{f.Store.records, f.keys, f.postings.db}[random.IntN(3)]
				must(t, db.Compact(t.Context(), []byte{0}, []byte{0xff, 0xff}, false))
			}
			must(t, errors.Join(f.Sync(), f.Close()))
			// Open would hide a false alarm about the postings by rebuilding them.
			must(t, checkTables("history/"+postingsDir, postingsOptions(f.opts, f.health)))
			must(t, f.open())
		}
		must(t, f.Close())
	})
}

func TestCheckAcceptsTheStoreOfAnEarlierReleaseAndChangesNothing(t *testing.T) {
	f := newFixture(t, vfs.NewMem())
	f.fill(10)
	must(t, f.Close())
	tree{"history/records/000002.log": nil, "history/keys/OPTIONS-000003": []byte("[Version]\n")}.write(t, f.fs, "")
	before := readTree(t, f.fs)
	must(t, Check(f.opts))
	if !reflect.DeepEqual(readTree(t, f.fs), before) {
		t.Error("Check changed the files")
	}
}

func TestAMissingOrTruncatedTableIsReportedAsDamage(t *testing.T) {
	f := newFixture(t, vfs.NewMem())
	f.fill(10)
	must(t, f.Close())
	good, opts := readTree(t, f.fs), f.opts
	tables := 0
	for path, content := range good {
		if !strings.HasSuffix(path, ".sst") {
			continue
		}
		tables++
		for want, damage := range map[string]func(){
			"missing from " + f.fs.PathDir(path):                         func() { must(t, f.fs.Remove(path)) },
			path + ": " + ErrDamaged.Error() + ": the file has 20 bytes": func() { tree{path: content[:20]}.write(t, f.fs, "") },
		} {
			damage()
			for _, err := range []error{Check(opts), f.open()} {
				if !errors.Is(err, ErrDamaged) || !strings.Contains(err.Error(), want) {
					t.Errorf("got %v, want damage with %q", err, want)
				}
			}
			tree{path: content}.write(t, f.fs, "")
		}
	}
	if tables < 2 {
		t.Errorf("only %d tables were tried", tables)
	}
	must(t, f.open()) // The store opens again once the files are back.
	must(t, f.Close())
}
