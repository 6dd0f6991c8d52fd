package chaos

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/decree-tx/decree/cmd/internal/harness/bank"
	"github.com/decree-tx/decree/cmd/internal/harness/faults"
	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/cmd/internal/testcerts"
)

const (
	// timeout bounds every wait for an event or an outcome. It measures nothing, and only has to be
	// long enough for a busy machine.
	timeout = 60 * time.Second
	// diskSize fits the few megabytes that a cluster ever writes, plus either the 16 MiB by which a
	// log file grows or a wal segment and its spare.
	diskSize = 96 << 20
)

// nodeArgs are the additional server flags. The transaction timeout is long, so that holding a step
// does not trigger it. The other timeouts are short, so that deliberate hangs do not slow the run.
var nodeArgs = []string{
	"--default-timeout", timeout.String(), "--prepare-timeout", "3s", "--delivery-timeout", "1s", "--store-timeout", "2s",
	"--disk-headroom", "8MiB", "--disk-reserve", "8MiB", // the disks are small
}

// frequentSnapshots makes the nodes flush their history and compact their log several times a
// second, so that every fault can interrupt that too.
const frequentSnapshots = "DECREE_FAILPOINT_SNAPSHOT_ENTRIES=64"

// The bank has few accounts, so that transfers conflict.
const (
	accounts = 8
	balance  = 1000
)

// bankNames are the participants. The probe moves money from the first to the
// second.
var bankNames = []string{"bank-a", "bank-b"}

// probeAccount is the probe's account at each participant. No other transfer uses it, so only a
// fault can abort the probe.
const probeAccount = "probe"

// cluster is a test cluster and its participants, set up to support every fault. It runs one cell
// at a time.
type cluster struct {
	*localcluster.Cluster
	cfg          Config
	support      faults.Support
	links        *faults.Links
	disks        map[string]*faults.Disk // by process; empty if the machine cannot mount disks
	participants []*localcluster.Participant
	certs        *testcerts.Certificates // nil without TLS
	bank         *bank.Bank
	allIsWell    func(context.Context) (bool, error) // runs decree status
	epoch        uint64                              // the last that was seen
	cells        int                                 // the number of cells run so far
}

// startCluster starts a cluster with its participants and opens the accounts. With TLS, it creates
// certificates unless it is given those of another cluster.
func startCluster(ctx context.Context, cfg Config, support faults.Support, certs *testcerts.Certificates) (_ *cluster, err error) {
	s, err := localcluster.New(cfg.Binary, "")
	if err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, s.Close())
		}
	}()
	c := &cluster{Cluster: &localcluster.Cluster{Supervisor: s}, cfg: cfg, certs: certs, support: support, links: faults.NewLinks(s), disks: map[string]*faults.Disk{}}
	if cfg.TLS && certs == nil {
		if c.certs, err = s.NewCertificates(testcerts.ShortLife); err != nil {
			return nil, err
		}
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if err := c.startNodes(); err != nil {
		return nil, err
	}
	c.allIsWell = bank.AskStatus(cfg.Binary, c.Cluster, c.certs.OperatorEnv())
	return c, c.openBank(ctx)
}

// mixedLogStores lets one run cover both log stores.
var mixedLogStores = map[string]string{"n1": "boltdb", "n2": "wal", "n3": "boltdb"}

func (c *cluster) startNodes() (err error) {
	for _, id := range []string{"n1", "n2", "n3"} {
		if err := errors.Join(c.makeDisk(id), os.MkdirAll(c.failpoints(id), 0o755)); err != nil {
			return err
		}
	}
	cfg := localcluster.Config{
		Args:    nodeArgs,
		DataDir: func(id string) string { return filepath.Join(c.disk(id), "data") },
		Env: func(id string) []string {
			return []string{"DECREE_FAILPOINT_DIR=" + c.failpoints(id), frequentSnapshots, "DECREE_LOG_STORE=" + cmp.Or(c.cfg.LogStore, mixedLogStores[id])}
		},
		Certs: c.certs,
	}
	if c.support.Links == nil {
		cfg.Proxy = c.links.Proxy
	}
	c.Cluster, err = c.StartCluster(cfg)
	return err
}

func (c *cluster) openBank(ctx context.Context) error {
	c.bank = &bank.Bank{Cluster: c.Cluster, Accounts: accounts, Balance: balance, Timeout: timeout, Ledger: &bank.Ledger{}}
	for _, name := range bankNames {
		if err := c.makeDisk(name); err != nil {
			return err
		}
		path := filepath.Join(c.disk(name), "bank.db")
		p, err := c.StartParticipant(name, "participant", "kv", "--path", path)
		if err != nil {
			return err
		}
		c.participants = append(c.participants, p)
		c.bank.Stores = append(c.bank.Stores, bank.NewKV(p, path))
		c.bank.Reserved = append(c.bank.Reserved, bank.Account{Bank: name, Name: probeAccount})
	}
	return c.bank.Open(ctx)
}

// makeDisk gives a process the kind of disk that supports the most faults on this machine.
func (c *cluster) makeDisk(name string) (err error) {
	switch {
	case c.support.Power == nil:
		c.disks[name], err = faults.ImageDisk(c.Supervisor, name, diskSize)
	case c.support.Fill == nil:
		c.disks[name], err = faults.MemoryDisk(c.Supervisor, name, diskSize)
	default:
		err = os.MkdirAll(c.disk(name), 0o755)
	}
	return err
}

// disk is where a process keeps its data.
func (c *cluster) disk(name string) string {
	if d := c.disks[name]; d != nil {
		return d.Dir()
	}
	return filepath.Join(c.Dir(), "data", name)
}

// failpoints returns a node's failpoint directory. See package failpoints.
func (c *cluster) failpoints(id string) string { return filepath.Join(c.Dir(), "failpoints", id) }

// awaitReady waits until the leader reaches every participant and has no unfinished transactions.
// Receipts are logged shortly after the response, so an earlier transaction could otherwise hit the
// failpoint instead of the probe.
func (c *cluster) awaitReady(ctx context.Context, leader *localcluster.Node) error {
	for _, name := range bankNames {
		if err := c.AwaitReachable(ctx, name); err != nil {
			return err
		}
	}
	return localcluster.Await(ctx, "all transactions to finish", func(ctx context.Context) (bool, error) {
		status, err := c.Status(ctx, leader)
		return err == nil && status.GetUnfinished() == 0, nil
	})
}

// awaitLeader waits until a node other than except leads in an epoch past after.
func (c *cluster) awaitLeader(ctx context.Context, after uint64, except *localcluster.Node) error {
	_, epoch, err := c.AwaitLeader(ctx, after, except)
	c.epoch = max(c.epoch, epoch)
	return err
}

// awaitSettled waits until all work is finished and there is a leader.
func (c *cluster) awaitSettled(ctx context.Context) error {
	if open := c.bank.AwaitSettled(ctx, nil); open != "" {
		return fmt.Errorf("some decisions are not delivered: %s", open)
	}
	return c.awaitLeader(ctx, 0, nil)
}
