package node

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"hash/fnv"
	"io/fs"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/testseed"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

var damageSeed = flag.Uint64("damage.seed", testseed.Get(), "the `seed` that chooses the file, bit and length in TestADamagedNodeRefusesOrAnswersCorrectly")

// The roles of the three nodes in a damageTrial.
const (
	victim  = "n1" // its data directory is damaged
	healthy = "n2" // has all data, and stays down unless the victim refuses to serve
	lagging = "n3" // misses the last transactions, so it cannot make up for what the victim has lost
)

// TestADamagedNodeRefusesOrAnswersCorrectly applies every damage method to every kind of file and folder in a
// data directory. It lists the kinds from a real directory, so it also covers those that are added later.
//
// The one exception is an older copy of the whole directory, which no node can recognize. See "Roll back to
// volume snapshots" in the manual.
func TestADamagedNodeRefusesOrAnswersCorrectly(t *testing.T) {
	tier.From(t, tier.CI)
	t.Logf("-damage.seed=%d", *damageSeed)
	for _, store := range []cluster.LogStore{cluster.WAL, cluster.BoltDB} {
		kinds := map[string]map[string][]string{}
		synctest.Test(t, func(t *testing.T) {
			d := newDamageTrial(t, store, false)
			kinds["stopped"], kinds["killed"] = kindsIn(t, d.dir(victim)), kindsIn(t, d.dir("older"))
		})
		for shutdown := range kinds {
			for kind := range kinds[shutdown] {
				for _, method := range damageMethods {
					// A slash would separate subtests.
					name := fmt.Sprintf("%s,%s,%s,%s", store, shutdown, strings.ReplaceAll(kind, "/", ":"), method.name)
					if (strings.HasSuffix(kind, "/") && !method.folders) || (tier.Current() < tier.Verify && !inQuickSample(name)) {
						continue
					}
					t.Run(name, func(t *testing.T) {
						t.Parallel()
						synctest.Test(t, func(t *testing.T) {
							d := newDamageTrial(t, store, shutdown == "killed")
							d.damage(kind, method.apply, rand.New(rand.NewPCG(*damageSeed, hashOf(name))))
							d.check()
						})
					})
				}
			}
		}
	}
}

// inQuickSample selects the trials that once gave wrong answers, and a fixed sample of the others.
func inQuickSample(name string) bool {
	return hashOf(name)%40 == 0 || slices.Contains([]string{
		"boltdb,stopped,raft.db,older",
		"boltdb,stopped,history/keys/N.sst,older",
		"wal,killed,wal/,older",
		"wal,killed,wal/N-N.wal,truncate",
		"wal,stopped,history/records/,delete",
		"wal,killed,history/records/,older",
		"wal,stopped,history/records/MANIFEST-N,flip",
		"wal,stopped,history/records/MANIFEST-N,truncate",
	}, strings.ReplaceAll(name, ":", "/"))
}

func hashOf(name string) uint64 {
	h := fnv.New64a()
	h.Write([]byte(name))
	return h.Sum64() >> 16
}

// damageTrial is a stopped cluster, with the answers that its clients received.
type damageTrial struct {
	*testCluster
	root     string
	requests []pastRequest
	refusal  atomic.Pointer[error] // why the victim did not start, or exited
}

// pastRequest is a request with its first answer.
type pastRequest struct {
	request  coordinator.Submission
	id       txn.TxID
	decision txn.Decision
}

func (d *damageTrial) dir(name string) string { return filepath.Join(d.root, name) }

// newDamageTrial runs a cluster until the victim has transactions in its history, in its snapshot and
// only in its log. It keeps two older copies of the victim's directory on the way.
func newDamageTrial(t *testing.T, store cluster.LogStore, killed bool) *damageTrial {
	d := &damageTrial{root: t.TempDir()}
	d.testCluster = newTestCluster(t, func(x *testCluster) {
		x.adjust = func(id string, c *Config) {
			c.Cluster.Storage, c.Cluster.Dir, c.Cluster.LogStore = nil, d.dir(id), store
			c.Cluster.TrailingLogs, c.Cluster.DiskReserve = 1, 1
			if id == victim {
				c.Cluster.Exit = d.refuse
			}
		}
	})
	d.leader(nil)
	d.submitRequests()
	d.snapshot()
	d.copyVictim("oldest")
	d.stop(victim)
	d.start(victim)
	d.submitRequests()
	d.snapshot()

	d.lead(healthy)
	d.stop(lagging)
	d.submitRequests()
	undelivered := transfer(newID())
	undelivered.Wait = coordinator.WaitDecision
	d.fakes["b"].Script(participanttest.Commit, undelivered.ID, slices.Repeat([]participanttest.Answer{{Fate: participanttest.Dropped}}, 1000)...)
	d.submitAndRecord(undelivered)
	d.snapshot()
	d.copyVictim("older")
	d.submitRequests()

	if killed {
		d.copyVictim("killed")
	}
	d.stop(victim)
	d.stop(healthy)
	if killed {
		must(t, os.RemoveAll(d.dir(victim)))
		must(t, os.Rename(d.dir("killed"), d.dir(victim)))
	}
	d.fakes["b"].Unscript(participanttest.Commit, undelivered.ID)
	return d
}

// submitRequests commits three requests with keys and one with a txid, and has another one aborted.
func (d *damageTrial) submitRequests() {
	for range 3 {
		keyed := transfer(txn.TxID{})
		keyed.Key = fmt.Sprint("order-", len(d.requests))
		d.submitAndRecord(keyed)
	}
	d.submitAndRecord(transfer(newID()))
	rejected := transfer(newID())
	d.fakes["a"].Script(participanttest.Prepare, rejected.ID, participanttest.Answer{Vote: participants.Vote{Kind: txn.VoteAbort}})
	d.submitAndRecord(rejected)
}

func (d *damageTrial) submitAndRecord(s coordinator.Submission) {
	r := d.submit(s)
	d.requests = append(d.requests, pastRequest{s, r.Transaction.ID, r.Decision()})
}

func (d *damageTrial) snapshot() {
	time.Sleep(time.Second) // for the receipts to reach every node
	for _, n := range d.all() {
		must(d.t, n.Cluster.Snapshot(d.ctx()))
	}
}

// copyVictim copies the running victim's directory, which gives what killing it would leave.
func (d *damageTrial) copyVictim(name string) {
	synctest.Wait()
	copyTree(d.t, d.dir(victim), d.dir(name))
}

// refuse simulates the exit of the victim's process.
func (d *damageTrial) refuse(err error) {
	d.refusal.CompareAndSwap(nil, &err)
	d.net.Isolate(victim)
}

// damage applies a damage method to one of the victim's files or folders of the given kind.
func (d *damageTrial) damage(kind string, apply func(damageTarget), rng *rand.Rand) {
	paths := kindsIn(d.t, d.dir(victim))[kind]
	if len(paths) == 0 {
		d.t.Fatalf("this run has left no %s", kind)
	}
	target := damageTarget{t: d.t, rng: rng, path: paths[rng.IntN(len(paths))]}
	relative, err := filepath.Rel(d.dir(victim), target.path)
	must(d.t, err)
	// Use the latest copy whose content differs, preferring one with the same name.
	for _, name := range []string{"oldest", "older"} {
		olds := kindsIn(d.t, d.dir(name))[kind]
		if same := filepath.Join(d.dir(name), relative); slices.Contains(olds, same) {
			olds = []string{same}
		}
		for _, old := range olds {
			if target.older == "" || !maps.EqualFunc(readTree(d.t, old), readTree(d.t, target.path), bytes.Equal) {
				target.older = old
			}
		}
	}
	d.t.Log("damaging", relative)
	apply(target)
}

// check starts the victim and the lagging node, and asks each of them about every request.
func (d *damageTrial) check() {
	d.start(lagging)
	if _, err := d.open(victim); err != nil {
		d.refuse(err)
	}
	for _, id := range []string{victim, lagging} {
		for _, o := range d.requests {
			d.ask(id, o, "an inquiry", func(ctx context.Context, n *Node) (coordinator.Result, error) {
				return n.Coordinator.Inquire(ctx, o.id)
			})
			d.ask(id, o, "a retry", func(ctx context.Context, n *Node) (coordinator.Result, error) {
				return n.Coordinator.Submit(ctx, o.request)
			})
		}
	}
	time.Sleep(15 * time.Second) // the scrub after a start may still find the damage
	poll.Until(d.t, "every decision to be delivered", func() bool {
		d.replaceVictim()
		return d.fakes["a"].Held()+d.fakes["b"].Held() == 0
	})
	committed := map[txn.TxID]bool{}
	for _, o := range d.requests {
		if committed[o.id] = o.decision == txn.Commit; committed[o.id] {
			d.wantEffects(o.id, 1)
		} else {
			d.wantEffects(o.id, 0)
		}
	}
	for name, f := range d.fakes {
		for _, call := range f.Calls() {
			if call.Op == participanttest.Commit && !committed[call.Branch.TxID] {
				d.t.Errorf("%s was asked to commit %s, which no client knows as committed", name, call.Branch.TxID)
			}
		}
	}
	if err := d.refusal.Load(); err == nil {
		d.t.Log("the node served")
	} else if d.t.Log("the node refused:", *err); !strings.Contains((*err).Error(), "empty data directory") {
		d.t.Error("the error does not say how to replace the node")
	}
}

// ask makes a node the leader, and checks that it repeats a request's first answer. If the victim has refused
// to serve, any leader answers instead.
func (d *damageTrial) ask(id string, o pastRequest, what string, call func(context.Context, *Node) (coordinator.Result, error)) {
	poll.NoError(d.t, "the answer to "+what, func() error {
		d.replaceVictim()
		nodes := d.all()
		i := slices.IndexFunc(nodes, func(n *Node) bool { return n.Coordinator.Leads() })
		if i < 0 {
			return errors.New("no node leads")
		}
		leader := nodes[i]
		if leader.cfg.Cluster.ID != id && (id != victim || d.refusal.Load() == nil) {
			return errors.Join(errors.New("another node leads"), leader.Cluster.TransferLeadership(d.ctx(), id))
		}
		r, err := call(d.ctx(), leader)
		switch {
		case leader.cfg.Cluster.ID == victim && d.refusal.Load() != nil:
			return errors.New("the node exited before it answered")
		case !definite(err):
			return err
		case err != nil:
			d.t.Fatalf("%s answered %s of %s (key %q) with: %v", leader.cfg.Cluster.ID, what, o.id, o.request.Key, err)
		case r.Transaction.ID != o.id || r.Decision() != o.decision:
			d.t.Fatalf("%s answered %s of %s (key %q) with %s of %s, want %s",
				leader.cfg.Cluster.ID, what, o.id, o.request.Key, r.Decision(), r.Transaction.ID, o.decision)
		}
		return nil
	})
}

// replaceVictim starts the healthy node once the victim has refused to serve.
func (d *damageTrial) replaceVictim() {
	d.mu.Lock()
	exited, running := d.nodes[victim], d.nodes[healthy] != nil
	d.mu.Unlock()
	if d.refusal.Load() == nil || running {
		return
	}
	if exited != nil {
		d.mu.Lock()
		delete(d.nodes, victim)
		d.mu.Unlock()
		_ = exited.Close(d.ctx()) // it may report the damage again
	}
	d.start(healthy)
}

// damageTarget is a file or folder, with an older copy of it if there is one.
type damageTarget struct {
	t           *testing.T
	rng         *rand.Rand
	path, older string
}

var damageMethods = []struct {
	name    string
	folders bool // it applies to folders too
	apply   func(damageTarget)
}{
	{"flip", false, damageTarget.flip},
	{"truncate", false, damageTarget.truncate},
	{"empty", true, damageTarget.empty},
	{"delete", true, damageTarget.delete},
	{"older", true, damageTarget.restoreOlder},
}

// offset chooses a byte that is not zero, because the log's files are mostly unused space. It
// returns 0 if there is none.
func (g damageTarget) offset(content []byte) (at int) {
	seen := 0
	for i, b := range trimZeros(content) {
		if b != 0 {
			if seen++; g.rng.IntN(seen) == 0 {
				at = i
			}
		}
	}
	g.t.Logf("at byte %d of %d", at, len(content))
	return at
}

func (g damageTarget) flip() {
	content, err := os.ReadFile(g.path)
	must(g.t, err)
	if len(content) == 0 {
		content = []byte{0}
	}
	content[g.offset(content)] ^= 1 << g.rng.IntN(8)
	writeSparse(g.t, g.path, content)
}

func (g damageTarget) truncate() {
	content, err := os.ReadFile(g.path)
	must(g.t, err)
	must(g.t, os.Truncate(g.path, int64(g.offset(content))))
}

func (g damageTarget) empty() {
	info, err := os.Stat(g.path)
	must(g.t, err)
	if g.delete(); info.IsDir() {
		must(g.t, os.Mkdir(g.path, 0o700))
	} else {
		must(g.t, os.WriteFile(g.path, nil, 0o600))
	}
}

func (g damageTarget) delete() { must(g.t, os.RemoveAll(g.path)) }

// restoreOlder replaces the target with its older copy, under either one's name.
func (g damageTarget) restoreOlder() {
	g.delete()
	if g.older == "" {
		return // it did not exist yet
	}
	names := []string{filepath.Base(g.path), filepath.Base(g.older)}
	copyTree(g.t, g.older, filepath.Join(filepath.Dir(g.path), names[g.rng.IntN(2)]))
}

// numbers matches the parts of a file's name that change from one file of a kind to the next.
var numbers = regexp.MustCompile(`[0-9][0-9a-f]*`)

// kindsIn returns the paths below a directory by their kind, such as "history/keys/N.sst". The
// kind of a folder ends with a slash.
func kindsIn(t *testing.T, dir string) map[string][]string {
	kinds := map[string][]string{}
	must(t, fs.WalkDir(os.DirFS(dir), ".", func(path string, entry fs.DirEntry, err error) error {
		if err != nil || path == "." {
			return err
		}
		kind := numbers.ReplaceAllString(path, "N")
		if entry.IsDir() {
			kind += "/"
		}
		kinds[kind] = append(kinds[kind], filepath.Join(dir, path))
		return nil
	}))
	return kinds
}

// readTree returns the content of a file or of all files in a folder, by the rest of their path.
// Folders have nil content, and their paths end with a slash.
func readTree(t *testing.T, root string) map[string][]byte {
	tree := map[string][]byte{}
	must(t, filepath.WalkDir(root, func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if rest := strings.TrimPrefix(path, root); entry.IsDir() {
			tree[rest+"/"] = nil
		} else {
			tree[rest], err = os.ReadFile(path)
		}
		return err
	}))
	return tree
}

func copyTree(t *testing.T, from, to string) {
	tree := readTree(t, from)
	for _, rest := range slices.Sorted(maps.Keys(tree)) {
		if strings.HasSuffix(rest, "/") {
			must(t, os.Mkdir(to+rest, 0o700))
		} else {
			writeSparse(t, to+rest, tree[rest])
		}
	}
}

func writeSparse(t *testing.T, path string, content []byte) {
	must(t, os.WriteFile(path, trimZeros(content), 0o600))
	must(t, os.Truncate(path, int64(len(content))))
}

// trimZeros removes trailing zeros, much faster than bytes.TrimRight alone.
func trimZeros(content []byte) []byte {
	var block [4096]byte
	for bytes.HasSuffix(content, block[:]) {
		content = content[:len(content)-len(block)]
	}
	return bytes.TrimRight(content, "\x00")
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
