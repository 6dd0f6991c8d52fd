//test:race

package budget

import (
	"context"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// fill takes as much as a class can get.
func fill(l *Ledger, c Class) (n int) {
	for l.Take(Claim{c, 1}) {
		n++
	}
	return n
}

func TestAFullClassLeavesRoomForOthers(t *testing.T) {
	l := NewLedger(1000)
	if n := fill(l, Class{Starts: true}); n/10 != 79 {
		t.Errorf("the first class got %d", n)
	}
	if n := fill(l, Class{Kind: 1, Starts: true}); n < 80 {
		t.Errorf("another kind got %d", n)
	}
	for kind := range uint64(1000) {
		fill(l, Class{Kind: kind, Starts: true})
	}
	if n := fill(l, Class{Identity: 1, Starts: true}); n < 40 {
		t.Errorf("another identity got %d", n)
	}
	for identity := range uint64(1000) {
		fill(l, Class{Identity: identity, Starts: true})
	}
	if n := fill(l, Class{}); n < 50 {
		t.Errorf("finishing got %d", n)
	}
}

func TestIdentitiesConvergeToEqualShares(t *testing.T) {
	l, first, second := NewLedger(1000), Class{Identity: 1}, Class{Identity: 2}
	a, b := fill(l, first), fill(l, second)
	for range 1000 {
		l.Release(Claim{first, 1})
		a += fill(l, first) - 1
		b += fill(l, second)
	}
	if a-b > 30 {
		t.Errorf("the shares are %d and %d", a, b)
	}
}

func TestClaimsWaitOnlyBehindTheirOwnClass(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, large := NewPool(100), Claim{Amount: 60}
		p.Take(large)
		order := make(chan int)
		for i := range 3 {
			go func() {
				p.Wait(t.Context(), large)
				order <- i
			}()
			synctest.Wait()
		}
		if p.Take(Claim{Amount: 1}) || !p.Take(Claim{Class{Kind: 1}, 1}) {
			t.Error("only a claim of another class may overtake")
		}
		for want := range 3 {
			p.Release(large)
			if got := <-order; got != want {
				t.Errorf("claim %d was granted before %d", got, want)
			}
		}
	})
}

func TestPoolStaysWithinItsCapacityAndLosesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := NewPool(100)
		var callers sync.WaitGroup
		for seed := range uint64(50) {
			callers.Go(func() {
				r := rand.New(rand.NewPCG(seed, 0))
				for range 100 {
					c := Claim{Class{r.Uint64N(3), r.Uint64N(3), r.IntN(2) == 0}, 1 + r.IntN(100)}
					ctx, cancel := context.WithTimeout(t.Context(), time.Duration(r.IntN(20)))
					if p.Wait(ctx, c) {
						if used := p.Used(); used > 100 {
							t.Errorf("seed %d: %d in use", seed, used)
						}
						time.Sleep(time.Duration(r.IntN(5)))
						p.Release(c)
					}
					cancel()
				}
			})
		}
		callers.Wait()
		if p.Used() != 0 || len(p.queues)+len(p.ledger.kinds)+len(p.ledger.identities) > 0 {
			t.Errorf("left over: %+v, %v", p.ledger, p.queues)
		}
	})
}
