package sqldriver

import (
	"cmp"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// Budgets groups the participants of one node by database server, so that they share its connections. The zero
// value is ready for use, and it is safe for concurrent use.
//
// Each participant keeps its own pools, because a connection belongs to one database. Three rules connect them:
//
//   - A call needs a [Turn] before it uses a connection, which bounds the connections in use (turns.go).
//   - Once the budget is spent, a new connection replaces an idle one of another database (eviction.go).
//   - Idle databases keep only a few connections, and do their background work one after another (pace.go).
type Budgets struct {
	mu      sync.Mutex // also guards every budget and Share
	servers []*budget

	logins Logins
}

// ServerInfo is what a connection has learned about its server.
type ServerInfo struct {
	// Address is the address that was reached. It may be empty if the DSN has only one.
	Address string
	// Process identifies the running server under all of its addresses, and Location survives a restart. Both
	// are empty if the server hides them.
	Process, Location string
	PreparedSlots     int
	// MaxConnections is the server's limit, and LoginConnections is that of the login, or 0 if it has none.
	MaxConnections, LoginConnections int
	// Attached means that a prepared branch keeps its connection until it ends.
	Attached bool
}

// budget is what the participants on one server share.
type budget struct {
	name   string     // empty until a connection has reached the server
	info   ServerInfo // from the latest connection, but with the first address
	shares []*Share
	limit  limit
	logins map[string]*limit

	connectTime time.Duration   // a moving average
	progress    [uses]time.Time // when a turn of each use last began or ended
	retry       *time.Timer     // set while calls wait
	upkeep      *time.Timer     // set while the server has several participants
	cursor      int             // the index in shares of the latest visit
}

// Share is one participant's part of its server's budget. It is safe for concurrent use.
type Share struct {
	// Set once by Join.
	all       *Budgets
	servers   *Servers
	closeIdle func() bool

	server         *budget
	address, login string // from the DSN
	process        string // of the latest connection
	closed         bool
	maxBranches    int // see LimitBranches

	open, closing int // closing counts the open connections that are being evicted
	turns         [uses]int
	waiters       [uses][]*waiter
	attached      map[txn.TxID]int // the turns of each transaction, if ServerInfo.Attached is set
	needed        time.Time        // when it last used all of its connections
	dialed        time.Time        // when it last began to connect
	touched       time.Time
	visits        uint64
}

// Join adds a participant, until [Share.Close]. If b is nil, the participant shares with no other. closeIdle must
// close one of the participant's idle connections without waiting for the server, and report whether it had one.
// Call Join before servers is used.
func (b *Budgets) Join(servers *Servers, closeIdle func() bool) *Share {
	if b == nil {
		b = new(Budgets)
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	s := &Share{all: b, servers: servers, closeIdle: closeIdle, attached: map[txn.TxID]int{}}
	servers.share = s
	s.move(b.add())
	return s
}

// Expect records the address and login in the DSN. Until it has connected, a participant shares with those that
// have the same address, so that a new leader does not connect to all databases at once.
func (s *Share) Expect(address, login string) {
	s.all.mu.Lock()
	defer s.all.mu.Unlock()
	if s.address == "" && !s.closed {
		s.move(cmp.Or(s.all.find(func(b *budget) bool {
			return slices.ContainsFunc(b.shares, func(other *Share) bool { return other.address == address })
		}), s.server))
	}
	s.address, s.login = address, login
}

// LimitBranches records how many connections the participant may use for branches.
func (s *Share) LimitBranches(n int) {
	s.all.mu.Lock()
	defer s.all.mu.Unlock()
	s.maxBranches = n
}

// Opened counts a connection that the participant has accepted, until closed is first called.
func (s *Share) Opened(info ServerInfo) (closed func()) {
	s.all.mu.Lock()
	defer s.all.mu.Unlock()
	if s.open++; !s.closed {
		s.identify(info)
		s.server.connectTime += (min(time.Since(s.dialed), time.Second) - s.server.connectTime) / 8
	}
	return sync.OnceFunc(func() {
		s.all.mu.Lock()
		defer s.all.mu.Unlock()
		s.open--
	})
}

func (s *Share) identify(info ServerInfo) {
	info.Address = cmp.Or(info.Address, s.address)
	to := s.all.find(func(b *budget) bool { return info.Process != "" && b.info.Process == info.Process })
	if to == nil {
		if s.process != "" {
			s.server.visitAll() // A restart or a failover can lose commits in every database.
		}
		to = s.all.find(func(b *budget) bool {
			return b.info.Address == info.Address && (b.info.Location == info.Location || b == s.server && s.process != "")
		})
	}
	if to == nil {
		if to = s.server; to.name != "" {
			to = s.all.add()
		}
		to.name, to.info.Address = s.all.nameFor(info.Address), info.Address
	}
	info.Address = to.info.Address
	to.info, s.process = info, info.Process
	s.move(to)
	to.limit.configured, s.loginLimit().configured = info.MaxConnections, info.LoginConnections
	to.limit.accepted(s.load(WholeServer).open)
	s.loginLimit().accepted(s.load(SameLogin).open)
	s.all.admit(to)
}

func (b *Budgets) find(match func(*budget) bool) *budget {
	if at := slices.IndexFunc(b.servers, match); at >= 0 {
		return b.servers[at]
	}
	return nil
}

func (b *Budgets) add() *budget {
	added := &budget{limit: limit{configured: assumedLimit}, logins: map[string]*limit{}}
	b.servers = append(b.servers, added)
	return added
}

// nameFor numbers the servers that a proxy offers under one address.
func (b *Budgets) nameFor(address string) string {
	name := address
	for n := 2; b.find(func(other *budget) bool { return other.name == name }) != nil; n++ {
		name = fmt.Sprintf("%s (%d)", address, n)
	}
	return name
}

// move takes the participant to another server, with its connections, turns and waiting calls.
func (s *Share) move(to *budget) {
	from := s.server
	if from == to {
		return
	}
	s.server, to.shares = to, append(to.shares, s)
	s.all.scheduleUpkeep(to)
	s.all.admit(to)
	if from != nil {
		from.shares = slices.DeleteFunc(from.shares, func(other *Share) bool { return other == s })
		s.all.servers = slices.DeleteFunc(s.all.servers, func(b *budget) bool { return len(b.shares) == 0 })
		s.all.admit(from)
	}
}

// Close removes the participant. Its remaining calls no longer affect the others.
func (s *Share) Close() {
	s.all.mu.Lock()
	defer s.all.mu.Unlock()
	s.closed = true
	s.move(&budget{logins: map[string]*limit{}})
}

// Server describes the participant's server. It is zero until a connection has reached that server.
func (s *Share) Server() participants.Server {
	s.all.mu.Lock()
	defer s.all.mu.Unlock()
	b := s.server
	if b.name == "" {
		return participants.Server{}
	}
	server := participants.Server{Name: b.name, PreparedSlots: b.info.PreparedSlots}
	server.ConnectionBudget, _ = b.limit.current()
	branches, largest := 0, 0
	for _, other := range b.shares {
		server.Connections += other.open
		branches, largest = branches+other.maxBranches, max(largest, other.maxBranches)
	}
	if limit := b.info.MaxConnections; b.info.Attached { // each prepared branch uses up a connection
		server.PreparedSlots = min(branches, limit, max(largest, limit-limit/4))
	}
	return server
}

func (s *Share) hasConnections() bool {
	s.all.mu.Lock()
	defer s.all.mu.Unlock()
	return s.open > 0
}

// witnesses returns other participants with an idle connection to the server process that this one used last.
func (s *Share) witnesses() (found []*Servers) {
	s.all.mu.Lock()
	defer s.all.mu.Unlock()
	for _, other := range s.server.shares {
		if other != s && s.process != "" && other.process == s.process && other.spare() > 0 {
			found = append(found, other.servers)
		}
	}
	return found
}
