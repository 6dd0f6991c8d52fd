package cluster

import (
	"cmp"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"time"
)

// A connection starts with the byte kindInfo, one request and one response. Each is a 32-bit big-endian length
// followed by that many bytes of JSON.
const (
	kindInfo    = 'H'
	infoVersion = 1
	// maxFrame limits a frame's size. A response lists the members, at a few hundred bytes each.
	maxFrame = 64 << 10
)

// infoRequest asks a node for its identity and status, and can also admit it to a cluster.
type infoRequest struct {
	Version     int    `json:"version"`
	ID          string `json:"id"`          // of the sender
	Incarnation string `json:"incarnation"` // of the sender's disk
	// Admit asks the node to join the sender's cluster. The node refuses unless it has the named disk.
	Admit *admission `json:"admit,omitempty"`
	// JoinAt asks the leader to admit the sender, which advertises this address.
	JoinAt string `json:"join_at,omitempty"`
	// Hello makes the request a handshake between members, after which the connection carries Next.
	Hello *hello   `json:"hello,omitempty"`
	Next  protocol `json:"next,omitempty"`
	// Conflict accompanies Hello once the sender's commit guard has tripped. See [Conflict].
	Conflict *position `json:"conflict,omitempty"`
}

// admission names the disk that is admitted.
type admission struct {
	ID          string `json:"id"`
	Incarnation string `json:"incarnation"`
	Lineage     string `json:"lineage,omitempty"` // of the sender's cluster
	// See memberDisk.Admitted. Cluster is nil only if the sender is too old.
	Cluster *clusterIdentity `json:"cluster,omitempty"`
	Index   uint64           `json:"index,omitempty"`
	Term    uint64           `json:"term,omitempty"`
}

// infoResponse is a node's identity and status.
type infoResponse struct {
	Version     int    `json:"version"`
	ID          string `json:"id"`
	Incarnation string `json:"incarnation"`
	RaftAddress string `json:"raft_address"`
	APIAddress  string `json:"api_address,omitempty"`
	Phase       phase  `json:"phase"`
	// Founders are the initial members. In phaseEmpty they are the configured peers, without incarnations.
	// Later they are the agreed list. A node that was admitted has none.
	Founders []founder `json:"founders,omitempty"`
	// Members is Raft's latest configuration, or empty if Raft is not running.
	Members []Member `json:"members,omitempty"`
	Leader  bool     `json:"leader,omitempty"` // the node considers itself the leader
	Term    uint64   `json:"term,omitempty"`
	// LastIndex is the last entry in its log.
	LastIndex uint64 `json:"last_index,omitempty"`
	// CommitIndex is the last entry that it knows to be committed.
	CommitIndex uint64 `json:"commit_index,omitempty"`
	// KnowsYou reports whether the sender is in the committed or the latest configuration.
	KnowsYou bool `json:"knows_you,omitempty"`
	DiskLow  bool `json:"disk_low,omitempty"`
	// Clock is the node's wall clock, in nanoseconds since 1970. See [Node.MajorityClock].
	Clock int64 `json:"clock,omitempty"`
	// Level is Config.Level.
	Level uint32 `json:"level,omitempty"`
	Error string `json:"error,omitempty"` // why the admission or the handshake was refused
	Hello *hello `json:"hello,omitempty"` // set if the request had one
	Added bool   `json:"added,omitempty"` // the sender of JoinAt is in the committed configuration
	// Cluster is nil from releases up to 0.4.0, which a restored node must still recognize.
	Cluster *clusterIdentity `json:"cluster,omitempty"`
	Report  *Report          `json:"report,omitempty"`

	// Measured by the sender. They exclude opening and closing the connection.
	asked time.Time
	took  time.Duration
}

// errRefused is wrapped in the error when a peer rejects a handshake, an admission or a history transfer.
var errRefused = errors.New("refused")

func (a infoResponse) refusal() error {
	if a.Error == "" {
		return nil
	}
	return fmt.Errorf("%w: %s", errRefused, a.Error)
}

// exchange sends a request on a new connection and reads the response.
func exchange(ctx context.Context, conn net.Conn, q infoRequest) (a infoResponse, err error) {
	stop := context.AfterFunc(ctx, func() { conn.SetDeadline(time.Unix(1, 0)) })
	q.Version = infoVersion
	asked := time.Now()
	if _, err = conn.Write([]byte{kindInfo}); err == nil {
		err = errors.Join(writeFrame(conn, q), readFrame(conn, &a))
	}
	a.asked, a.took = asked, time.Since(asked)
	switch {
	case !stop():
		return infoResponse{}, ctx.Err()
	case err != nil:
		return infoResponse{}, err
	case a.Version != infoVersion:
		return infoResponse{}, fmt.Errorf("the node uses protocol version %d, but this binary uses version %d", a.Version, infoVersion)
	}
	return a, nil
}

// ask sends a request to whichever node is at an address, so the caller must check who responded. It is limited
// by ctx and handshakeTimeout.
func ask(ctx context.Context, network Network, to string, q infoRequest) (a infoResponse, err error) {
	ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
	defer cancel()
	conn, err := network.Dial(ctx, to)
	if err == nil {
		defer conn.Close()
		a, err = exchange(ctx, conn, q)
	}
	if err = cmp.Or(err, a.refusal()); err != nil {
		return a, fmt.Errorf("query the node at %s: %w", to, err)
	}
	return a, nil
}

// askMember returns a member's status. The error wraps [ErrWrongNode] if another node responds instead. It
// is limited by ctx and handshakeTimeout.
func (n *Node) askMember(ctx context.Context, p Peer) (infoResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
	defer cancel()
	conn, a, err := n.connect(ctx, p, protocolNone)
	if err == nil {
		conn.Close()
	}
	return a, err
}

// answerInfoRequest responds to a connection's request, and returns the protocol that may follow.
func (n *Node) answerInfoRequest(conn *muxConn) (next protocol) {
	var q infoRequest
	if err := readFrame(conn, &q); err != nil {
		n.log.Debug("a peer information request was interrupted", "from", conn.RemoteAddr(), "error", err)
		return protocolNone
	}
	var refusal error
	var added bool
	switch {
	case q.Hello != nil:
		next, refusal = q.Next, n.checkRequest(conn, q)
	case q.Admit != nil:
		refusal = n.acceptAdmission(q)
	case q.JoinAt != "":
		added, refusal = n.answerAdmissionRequest(q)
	}
	a := n.describe(q)
	a.Added = added
	if refusal == nil && q.Hello != nil && next == protocolNone {
		refusal = n.checkLeaderBeforePromotion(q.Hello, a.Members)
	}
	if refusal != nil {
		next, a.Error = protocolNone, refusal.Error()
	}
	if err := writeFrame(conn, a); err != nil {
		n.log.Debug("a peer information request was interrupted", "from", conn.RemoteAddr(), "error", err)
		return protocolNone
	}
	return next
}

// describe builds the response to q.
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
	a.Level, a.Report, a.Cluster = n.cfg.Level, n.report(), new(n.roster.get().Cluster)
	a.KnowsYou = memberOf(s.Members, q.ID) || n.fsm.committedHas(q.ID)
	if q.Hello != nil {
		a.Hello = n.hello(q.Hello.From)
	}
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

// PeerInfo is the identity and status that a node reports at its Raft address.
type PeerInfo struct {
	ID          string
	RaftAddress string // the address that it advertises
	APIAddress  string
	Phase       string   // empty, agreed, admitted, member or removed
	Members     []Member // its latest Raft configuration; empty if Raft is not running
	Leader      bool     // the node considers itself the leader
	Term        uint64
	LastIndex   uint64
	DiskLow     bool
	Level       uint32 // its Config.Level
	// Clock is the node's wall clock. RoundTrip is the duration of
	// the request. The clock was read at Halfway, plus or minus half of RoundTrip (Cristian, 1989).
	Clock     time.Time
	RoundTrip time.Duration
	Halfway   time.Time // the caller's clock at the midpoint of the request
}

// AskPeer queries the node at a Raft address. The caller does not have to be a node. A nil network means TCP.
// The call takes at most five seconds.
func AskPeer(ctx context.Context, network Network, to string) (PeerInfo, error) {
	if network == nil {
		network = tcp{}
	}
	a, err := ask(ctx, network, to, infoRequest{})
	if err != nil {
		return PeerInfo{}, err
	}
	return PeerInfo{
		ID: a.ID, RaftAddress: a.RaftAddress, APIAddress: a.APIAddress, Phase: string(a.Phase), Members: a.Members,
		Leader: a.Leader, Term: a.Term, LastIndex: a.LastIndex, DiskLow: a.DiskLow, Level: a.Level,
		Clock: time.Unix(0, a.Clock), RoundTrip: a.took, Halfway: a.asked.Add(a.took / 2),
	}, nil
}
