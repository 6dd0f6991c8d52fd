package admission

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"
)

// world is a random history of transactions. It keeps its own record of what they hold.
type world struct {
	*rand.Rand
	t            *testing.T
	c            Controller
	now          time.Time
	participants []*Participant
	open         []*transaction
}

type transaction struct {
	ticket           *Ticket
	admitted         bool
	branches         int
	unvoted, unended []*Participant
}

const worldSlots = 6

func (w *world) submit() {
	timeout := time.Duration(1+w.IntN(5)) * time.Second
	r, x := Request{Identity: fmt.Sprint(w.IntN(3)), Timeout: timeout, Deadline: w.now.Add(timeout)}, &transaction{}
	for _, i := range w.Perm(len(w.participants))[:1+w.IntN(4)] {
		r.Branches, x.unvoted = append(r.Branches, Branch{At: w.participants[i]}), append(x.unvoted, w.participants[i])
	}
	if x.ticket = w.c.Admit(r, w.now); x.ticket.Refusal == nil {
		x.ticket.Owner, x.admitted, x.branches, w.open = x, !x.ticket.Waiting(), len(r.Branches), append(w.open, x)
	}
}

func (w *world) progress(x *transaction) {
	switch {
	case w.IntN(30) == 0 || len(x.unvoted)+len(x.unended) == 0:
		w.c.Release(x.ticket, w.now)
		w.open = slices.DeleteFunc(w.open, func(other *transaction) bool { return other == x })
	case !x.admitted:
	case len(x.unvoted) > 0:
		w.c.Voted(x.ticket, x.unvoted[0], w.IntN(10) > 0, w.now)
		x.unended, x.unvoted = append(x.unended, x.unvoted[0]), x.unvoted[1:]
	default:
		w.c.Ended(x.ticket, x.unended[0], w.now)
		x.unended = x.unended[1:]
	}
}

func (w *world) check() {
	for ticket := w.c.Next(w.now); ticket != nil; ticket = w.c.Next(w.now) {
		x := ticket.Owner.(*transaction)
		if x.admitted || ticket.Refusal == nil && !w.now.Before(ticket.deadline) {
			w.t.Fatalf("a ticket was returned twice, or admitted after its deadline: %+v", ticket)
		}
		x.admitted = ticket.Refusal == nil
	}
	w.open = slices.DeleteFunc(w.open, func(x *transaction) bool { return x.ticket.Refusal != nil })
	used, admitted := map[*resource]int{}, 0
	for _, x := range w.open {
		if !x.admitted {
			continue
		}
		admitted++
		for _, p := range x.unvoted {
			used[&p.places]++
		}
		for _, p := range slices.Concat(x.unvoted, x.unended) {
			if x.branches > 1 {
				used[p.server]++
			}
		}
	}
	if admitted == 0 && len(w.open) > 0 {
		w.t.Fatalf("%d transactions wait although nothing runs", len(w.open))
	}
	for _, p := range w.participants {
		for _, r := range []*resource{&p.places, p.server} {
			if r != nil && (r.used != used[r] || r.used > r.limit()+1) {
				w.t.Fatalf("a resource of %s counts %d, has %d in use, and allows %d", p.Name, r.used, used[r], r.limit())
			}
		}
	}
}

func TestRandomHistoriesKeepLimitsAndLeakNothing(t *testing.T) {
	for seed := range uint64(30) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			w := &world{Rand: rand.New(rand.NewPCG(seed, 0)), t: t, now: time.Unix(1e9, 0)}
			for i := range 6 {
				w.participants = append(w.participants, w.c.NewParticipant(fmt.Sprint(i), 1+w.IntN(5)))
				if i > 0 {
					w.c.SetServer(w.participants[i], fmt.Sprint(i%2), worldSlots)
				}
			}
			for step := 0; step < 3000 || len(w.open) > 0; step++ {
				w.now = w.now.Add(time.Duration(w.IntN(20)) * time.Millisecond)
				switch n := w.IntN(40); {
				case n < 1+int(seed%8) && step < 3000:
					w.submit()
				case n == 38:
					w.c.Displace("0", nil, w.now)
				case n == 39:
					w.c.Sweep(w.now, func(string) {})
				case len(w.open) > 0:
					w.progress(w.open[w.IntN(len(w.open))])
				}
				w.check()
			}
			if w.c.Sweep(w.now.Add(time.Minute), func(string) {}); w.c.Contended() || len(w.c.lines)+len(w.c.waiting) > 0 {
				t.Errorf("the controller is not empty: %+v", w.c)
			}
		})
	}
}

// The cost of a transaction must not grow with the number that wait.
func BenchmarkAdmitBehindAQueue(b *testing.B) {
	for _, waiting := range []int{0, 1000, 100000} {
		b.Run(fmt.Sprint(waiting), func(b *testing.B) {
			var c Controller
			now := time.Unix(1e9, 0)
			r := Request{Timeout: time.Hour, Deadline: now.Add(time.Hour), Branches: []Branch{{At: c.NewParticipant("a", 1)}, {At: c.NewParticipant("b", 1)}}}
			running := c.Admit(r, now)
			for range waiting {
				c.Admit(r, now)
			}
			for b.Loop() {
				c.Admit(r, now)
				c.Release(running, now)
				running = c.Next(now)
			}
		})
	}
}

func TestClaimsGrowNoFasterThanBranches(t *testing.T) {
	var c Controller
	var r Request
	for i := range 64 {
		r.Branches = append(r.Branches, Branch{At: c.NewParticipant(fmt.Sprint(i), 1)})
		c.SetServer(r.Branches[i].At, fmt.Sprint(i), 10)
	}
	if n := len(c.Admit(r, time.Unix(1e9, 0)).claims); n != 128 {
		t.Errorf("got %d claims, want a place and a slot for each branch", n)
	}
}

func TestWaitingBlocksShareALineAndReturnOnlyTheirOwnSlots(t *testing.T) {
	var c Controller
	now, service, database := time.Unix(1e9, 0), c.NewParticipant("service", 1), c.NewParticipant("database", 10)
	c.SetServer(database, "server", 100)
	r := Request{Timeout: time.Minute, Deadline: now.Add(time.Minute), Branches: []Branch{{At: service}, {At: database, Prepared: true}}}
	c.Admit(r, now)
	first, second := c.Admit(r, now), c.Admit(r, now)
	if !first.Waiting() || first.line != second.line {
		t.Error("equal tickets must wait in one line")
	}
	if c.Release(first, now); database.server.used != 1 || database.server.heldByWaiting != 1 {
		t.Errorf("admitted tickets hold %d slots and waiting ones %d, want one each", database.server.used, database.server.heldByWaiting)
	}
}

func TestLentPlaceIsTakenBackAboveTheLimit(t *testing.T) {
	var c Controller
	now, p := time.Unix(1e9, 0), c.NewParticipant("p", 1)
	r := Request{Timeout: time.Minute, Deadline: now.Add(time.Minute), Branches: []Branch{{At: p}}}
	first := c.Admit(r, now)
	c.Lend(first, p, now)
	c.Admit(r, now)
	if c.TakeBack(first, p); c.Stats(p, now).Used != 2 {
		t.Errorf("got %+v, want two places in use", c.Stats(p, now))
	}
}

func TestFullBatchQueueDoesNotDelayAnother(t *testing.T) {
	var c Controller
	now, p := time.Unix(1e9, 0), c.NewParticipant("p", 10)
	var seated, waiting [2]*Ticket
	for i := range seated {
		r := Request{Timeout: time.Minute, Deadline: now.Add(time.Minute), Branches: []Branch{{At: p}}, Seats: &Seats{}}
		r.Seats.Resize(1)
		seated[i], waiting[i] = c.Admit(r, now), c.Admit(r, now)
	}
	if c.Release(seated[1], now); c.Next(now) != waiting[1] || !waiting[0].Waiting() {
		t.Fatal("the free seat must go to the ticket that waits for its queue")
	}
	if why := waiting[0].WaitsFor(); !strings.Contains(why, `participant "p"`) {
		t.Errorf("the other ticket waits for %s", why)
	}
}
