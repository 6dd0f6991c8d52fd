// Package doctor checks a coordinator node's environment: its configuration, disk and machine, its
// peers and their clocks, and the participants. It runs on the node's machine, whether or not the
// node is running.
//
// The package defines the checks, their thresholds and their remedies. It repairs nothing, and
// writes only temporary files in the data directory and the backup store.
package doctor

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/cmd/internal/config"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/transport/client"
)

// Result is the outcome of a check.
type Result string

// The results.
const (
	OK   Result = "ok"
	Warn Result = "warn" // works, but should be fixed
	Fail Result = "fail" // does not work, or risks data loss
	Skip Result = "skip" // could not be checked
)

// Finding is the result of one check for one subject.
type Finding struct {
	Check    string `json:"check"`
	Subject  string `json:"subject,omitempty"` // set if the check has several subjects
	Result   Result `json:"result"`
	Measured string `json:"measured"`
	Remedy   string `json:"remedy,omitempty"` // empty if no action is needed
}

// Target describes the node to check.
type Target struct {
	Config   config.Server
	Problems []*config.Problem // configuration errors
	Drivers  participants.Drivers
	Version  string          // of this binary
	Network  cluster.Network // to its peers' Raft addresses; nil is TCP
	// Connect returns a client for the given gRPC addresses.
	Connect func(endpoints []string) (*client.Client, error)
	Logger  hclog.Logger // for the drivers
}

// callTimeout bounds one request to a peer or participant. A slower one is unusable for
// transactions.
const callTimeout = 5 * time.Second

// Run performs all checks and passes each finding to the callback as soon as it is made, always
// from the same goroutine. It blocks until the checks are done or ctx ends.
func Run(ctx context.Context, p Target, onFinding func(Finding)) {
	e := &checker{Target: p, onFinding: onFinding, began: time.Now()}
	e.adoptRunningNode(ctx)
	e.configuration()
	e.disk()
	e.certificates(time.Now())
	e.backups(ctx)
	e.openFiles()
	e.ownNode(ctx)
	e.ports(ctx)
	e.peers(ctx)
	e.clocks()
	e.api(ctx)
	e.participants(ctx)
}

// checker holds the state of one run. It is owned by one goroutine.
type checker struct {
	Target
	onFinding func(Finding)
	began     time.Time // with the monotonic clock

	adopted bool              // no node was configured, so the local one is checked
	fresh   bool              // the data directory was never used
	running bool              // this node answers at its Raft address
	nodes   []nodeInfo        // includes the peers; sorted by ID
	client  *client.Client    // for the reachable nodes; nil if there are none
	apis    map[string]string // gRPC addresses by node id
	cluster string            // the cluster ID that the nodes report
}

func (e *checker) report(check, subject string, r Result, remedy, format string, args ...any) {
	if r == OK {
		remedy = ""
	}
	e.onFinding(Finding{check, subject, r, fmt.Sprintf(format, args...), remedy})
}

// adoptRunningNode selects the node that is running locally, for example under decree dev, if no
// node was configured.
func (e *checker) adoptRunningNode(ctx context.Context) {
	c := &e.Config
	if c.NodeID != "" || c.DataDir != "" || len(c.Peers) > 0 || c.Join {
		return
	}
	g, err := e.askNode(ctx, c.AdvertisedRaft())
	if err != nil {
		return
	}
	e.adopted = true
	c.NodeID, c.GRPCAddr, c.HTTPAddr, c.OperatorAddr = g.ID, g.APIAddress, "", ""
	e.Problems = slices.DeleteFunc(e.Problems, func(p *config.Problem) bool { return p.Place == "" }) // Ignore missing settings.
}

func (e *checker) configuration() {
	if e.adopted && len(e.Problems) == 0 {
		e.report("config", "", OK, "", "no configuration given; checking node %s, which is running on this machine", e.Config.NodeID)
		return
	}
	for _, p := range e.Problems {
		e.report("config", "", Fail, "fix the setting; decree config check lists every error", "%s", p.Error())
	}
	if len(e.Problems) == 0 {
		e.report("config", "", OK, "", "valid")
	}
}
