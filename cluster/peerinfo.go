package cluster

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"time"
)

// Nodes ask each other who they are with one request and one response on a connection
// of its own, each a 32-bit big-endian length and that many bytes of JSON.
const (
	infoVersion = 1
	// maxFrame bounds a frame. A response lists members, some hundred bytes each.
	maxFrame = 64 << 10
)

// infoRequest asks who answers, or admits it.
type infoRequest struct {
	Version     int    `json:"version"`
	ID          string `json:"id"`          // of the node that asks
	Incarnation string `json:"incarnation"` // of its disk
	// Admit asks the node to join the asker's cluster. Every disk but the named one
	// refuses.
	Admit *admission `json:"admit,omitempty"`
}

// admission names the disk that is admitted.
type admission struct {
	ID          string `json:"id"`
	Incarnation string `json:"incarnation"`
	Lineage     string `json:"lineage,omitempty"` // of the asker's cluster
}

// infoResponse is what a node tells of itself.
type infoResponse struct {
	Version     int    `json:"version"`
	ID          string `json:"id"`
	Incarnation string `json:"incarnation"`
	RaftAddress string `json:"raft_address"`
	APIAddress  string `json:"api_address,omitempty"`
	Phase       phase  `json:"phase"`
	// Founders are the first members: while the phase is empty those that are configured,
	// without incarnations, and later those that were agreed on. Nodes that were admitted
	// have none.
	Founders []founder `json:"founders,omitempty"`
	// Members is the configuration that Raft uses, empty while it does not run.
	Members []Member `json:"members,omitempty"`
	Leader  bool     `json:"leader,omitempty"` // by its own belief
	Term    uint64   `json:"term,omitempty"`
	// LastIndex is the last entry in its log.
	LastIndex uint64 `json:"last_index,omitempty"`
	// CommitIndex is the last entry that it knows to be committed; 0 from older nodes.
	CommitIndex uint64 `json:"commit_index,omitempty"`
	// KnowsYou reports that the asker is in the committed or in the latest
	// configuration.
	KnowsYou bool `json:"knows_you,omitempty"`
	DiskLow  bool `json:"disk_low,omitempty"`
	// Clock is the node's wall clock, in nanoseconds since 1970. See [Node.MajorityClock].
	Clock int64 `json:"clock,omitempty"`
	// Level is Config.Level; 0 from nodes of before there were levels.
	Level uint32 `json:"level,omitempty"`
	Error string `json:"error,omitempty"` // why Admit was refused

	// Noted by the asker, without dialling and hanging up.
	asked time.Time
	took  time.Duration
}

// errRefused is wrapped where the other node has refused an admission.
var errRefused = errors.New("refused")

// ask sends a request over a new connection. The context and handshakeTimeout bound it.
func ask(ctx context.Context, to string, dial func(context.Context, string) (net.Conn, error), q infoRequest) (a infoResponse, err error) {
	ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
	defer cancel()
	defer func() {
		if err != nil {
			err = fmt.Errorf("query the node at %s: %w", to, err)
		}
	}()
	conn, err := dial(ctx, to)
	if err != nil {
		return a, err
	}
	defer conn.Close()
	stop := context.AfterFunc(ctx, func() { conn.SetDeadline(time.Unix(1, 0)) })
	defer stop()
	q.Version = infoVersion
	asked := time.Now()
	if _, err = conn.Write([]byte{kindInfo}); err == nil {
		err = errors.Join(writeFrame(conn, q), readFrame(conn, &a))
	}
	a.asked, a.took = asked, time.Since(asked)
	switch {
	case err != nil:
		return infoResponse{}, errors.Join(ctx.Err(), err)
	case a.Version != infoVersion:
		return infoResponse{}, fmt.Errorf("the node uses protocol version %d, but this binary uses version %d", a.Version, infoVersion)
	case a.Error != "":
		return a, fmt.Errorf("%w: %s", errRefused, a.Error)
	}
	return a, nil
}

// askPeer asks another node who it is, or admits it.
func (m *mux) askPeer(ctx context.Context, to string, q infoRequest) (infoResponse, error) {
	return ask(ctx, to, m.dial, q)
}

// answerInfoRequest serves one connection. The mux has set its deadline.
func (n *Node) answerInfoRequest(conn net.Conn) {
	var q infoRequest
	if err := readFrame(conn, &q); err != nil {
		n.log.Debug("a peer information request was interrupted", "from", conn.RemoteAddr(), "error", err)
		return
	}
	var refusal error
	if q.Admit != nil {
		refusal = n.acceptAdmission(q)
	}
	a := n.describe(q)
	if refusal != nil {
		a.Error = refusal.Error()
	}
	if err := writeFrame(conn, a); err != nil {
		n.log.Debug("a peer information request was interrupted", "from", conn.RemoteAddr(), "error", err)
	}
}

// describe is what this node tells the asker.
func (n *Node) describe(q infoRequest) infoResponse {
	me := n.disk.identity()
	a := infoResponse{
		Version: infoVersion, ID: me.ID, Incarnation: me.Incarnation, RaftAddress: string(n.mux.advertise),
		APIAddress: n.cfg.APIAddress, Phase: me.Phase, Founders: me.Founders,
	}
	if me.Phase == phaseEmpty {
		a.Founders = configuredFounders(n.cfg.Peers)
	}
	s := n.Status()
	a.Members, a.Term, a.LastIndex, a.CommitIndex, a.DiskLow = s.Members, s.Term, s.LastIndex, s.CommitIndex, s.Disk.Low
	a.Leader, a.Clock = n.isLeader(), n.cfg.Wall().UnixNano()
	a.Level = n.cfg.Level
	a.KnowsYou = memberOf(s.Members, q.ID) || n.fsm.committedHas(q.ID)
	return a
}

func writeFrame(w io.Writer, v any) error {
	body, err := json.Marshal(v)
	if err != nil {
		return err
	}
	if len(body) > maxFrame {
		return fmt.Errorf("a message of %d bytes exceeds the limit of %d", len(body), maxFrame)
	}
	_, err = w.Write(append(binary.BigEndian.AppendUint32(nil, uint32(len(body))), body...))
	return err
}

func readFrame(r io.Reader, v any) error {
	var size [4]byte
	if _, err := io.ReadFull(r, size[:]); err != nil {
		return err
	}
	length := binary.BigEndian.Uint32(size[:])
	if length > maxFrame {
		return fmt.Errorf("a message of %d bytes exceeds the limit of %d", length, maxFrame)
	}
	body := make([]byte, length)
	if _, err := io.ReadFull(r, body); err != nil {
		return err
	}
	return json.Unmarshal(body, v)
}

// PeerInfo is what a node tells whoever asks at its Raft address.
type PeerInfo struct {
	ID          string
	RaftAddress string // at which it wants to be dialled
	APIAddress  string
	Phase       string   // empty, agreed, admitted, member or removed
	Members     []Member // of the configuration that its Raft uses, empty while it does not run
	Leader      bool     // by its own belief
	Term        uint64
	LastIndex   uint64
	DiskLow     bool
	// Clock is the node's wall clock, and RoundTrip how long question and answer took: the
	// clock was read at half of that, give or take the other half (Cristian, 1989). Clock
	// is zero where the node does not tell it.
	Clock     time.Time
	RoundTrip time.Duration
	Halfway   time.Time // the asker's clock at half of RoundTrip
}

// AskPeer asks the node at a Raft address who it is; the caller need not be a node. A nil
// network is TCP. It takes five seconds at most.
func AskPeer(ctx context.Context, network Network, to string) (PeerInfo, error) {
	if network == nil {
		network = tcp{}
	}
	a, err := ask(ctx, to, network.Dial, infoRequest{})
	if err != nil {
		return PeerInfo{}, err
	}
	g := PeerInfo{
		ID: a.ID, RaftAddress: a.RaftAddress, APIAddress: a.APIAddress, Phase: string(a.Phase), Members: a.Members,
		Leader: a.Leader, Term: a.Term, LastIndex: a.LastIndex, DiskLow: a.DiskLow,
		RoundTrip: a.took, Halfway: a.asked.Add(a.took / 2),
	}
	if a.Clock != 0 {
		g.Clock = time.Unix(0, a.Clock)
	}
	return g, nil
}
