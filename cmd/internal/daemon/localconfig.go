package daemon

import (
	"fmt"
	"os"
	"path/filepath"

	"github.com/decree-tx/decree/cmd/internal/config"
	"github.com/decree-tx/decree/participants/loopback/ports"
)

// localNodes is the smallest cluster size that survives the failure of one node.
const localNodes = 3

// LocalConfig configures a [Local] cluster.
type LocalConfig struct {
	// Dir holds a data directory for each node. See [LocalDir].
	Dir string
	// BasePort puts gRPC at BasePort+1 to +3, HTTP at +101 to +103, Raft at +201 to +203, and the operator
	// servers at +401 to +403. Zero selects free ports.
	BasePort int
	// Adjust changes a node's settings before it first starts.
	Adjust func(*config.Server) error
}

// LocalDir creates the directory that the user asked for or, if that is empty, a temporary one whose name
// starts with prefix. It returns the directory, and a function that removes it if it is temporary.
func LocalDir(asked, prefix string) (dir string, cleanup func() error, err error) {
	if asked == "" {
		dir, err = os.MkdirTemp("", prefix)
		return dir, func() error { return os.RemoveAll(dir) }, err
	}
	if dir, err = filepath.Abs(asked); err != nil {
		return "", nil, err
	}
	return dir, func() error { return nil }, os.MkdirAll(dir, 0o755)
}

// servers returns the nodes' settings, and a function that releases their ports.
func (c LocalConfig) servers() (configs []config.Server, release func(), err error) {
	addresses, release, err := c.addresses()
	if err != nil {
		return nil, nil, err
	}
	peers := make(config.Peers, localNodes) // shared by the nodes
	for i := range localNodes {
		cfg, own := config.Default(), addresses[i*len(addresses)/localNodes:]
		cfg.GRPCAddr, cfg.HTTPAddr, cfg.RaftAddr, cfg.OperatorAddr = own[0], own[1], own[2], own[3]
		cfg.NodeID = fmt.Sprintf("n%d", i+1)
		cfg.DataDir = filepath.Join(c.Dir, cfg.NodeID)
		cfg.Peers, peers[i] = peers, config.Peer{ID: cfg.NodeID, Addr: cfg.RaftAddr}
		if err := c.Adjust(&cfg); err != nil {
			release()
			return nil, nil, err
		}
		configs = append(configs, cfg)
	}
	return configs, release, nil
}

// addresses returns the gRPC, HTTP, Raft and operator address of each node in turn. Port 0 would not do,
// because peers must know one another before they listen, and a crashed node restarts on the same ports.
func (c LocalConfig) addresses() (addresses []string, release func(), err error) {
	offsets := []int{0, 100, 200, 400}
	if c.BasePort == 0 {
		return ports.Reserve(localNodes * len(offsets))
	}
	for node := 1; node <= localNodes; node++ {
		for _, offset := range offsets {
			addresses = append(addresses, fmt.Sprintf("127.0.0.1:%d", c.BasePort+offset+node))
		}
	}
	return addresses, func() {}, nil
}
