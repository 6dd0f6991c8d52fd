package coordinator_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

const usualTimeout = 15 * time.Second

// shop returns a database that can commit 28 orders a second.
func shop() *model { return &model{database: true, workers: 7, prepare: takes(250 * time.Millisecond)} }

func only(m func() *model) func() models { return func() models { return models{"p": m()} } }

// varies returns times of at least least, plus an exponentially distributed part with a mean of extra.
func varies(least, extra time.Duration) func() time.Duration {
	var mu sync.Mutex
	random := rand.New(rand.NewPCG(1, 2))
	return func() time.Duration {
		mu.Lock()
		defer mu.Unlock()
		return least + time.Duration(min(random.ExpFloat64(), 5)*float64(extra))
	}
}

func TestCommitsContinueUnderOverload(t *testing.T) {
	tier.From(t, tier.Verify)
	const ms = time.Millisecond
	for name, c := range map[string]struct {
		capacity int
		model    func() *model
	}{
		"database":      {28, shop},
		"small service": {20, func() *model { return &model{workers: 4, prepare: takes(200 * ms)} }},
		"varying work":  {20, func() *model { return &model{workers: 4, prepare: varies(0, 200*ms)} }},
		"slow service":  {10, func() *model { return &model{workers: 20, prepare: takes(2000 * ms)} }},
		"hot row":       {20, func() *model { return &model{database: true, workers: 28, hotRow: true, prepare: takes(50 * ms)} }},
		"tiny database": {2, func() *model { return &model{database: true, workers: 1, prepare: takes(500 * ms)} }},
		"costly abort":  {10, func() *model { return &model{workers: 4, prepare: takes(400 * ms), journaled: true} }},
		"costly commit": {20, func() *model { return &model{workers: 4, prepare: takes(100 * ms), delivery: 100 * ms} }},
	} {
		for _, timeout := range []time.Duration{4 * time.Second, usualTimeout} {
			for _, factor := range []int{2, 10} {
				if tier.Current() < tier.Verify && (factor == 2) != (timeout == usualTimeout) {
					continue
				}
				t.Run(fmt.Sprintf("%s, timeout %s, %d times", name, timeout, factor), func(t *testing.T) {
					underLoad(t, coordinator.Config{}, only(c.model), func(t *testing.T, r *loadRig) {
						order := r.order("", timeout, "p")
						// A service first has to work off the calls that were sent before its limit was known.
						var from time.Duration
						if !r.models["p"].database {
							from = time.Second * time.Duration(800/c.capacity)
						}
						length := from + 30*time.Second
						load := r.arrive(int(length.Seconds())*factor*c.capacity, length, order)
						time.Sleep(length)
						if p := r.Coordinator.Load().Participants[0]; !p.Bottleneck || p.Refused == 0 {
							t.Errorf("the participant is not reported as the bottleneck: %+v", p)
						}
						normal := time.Duration(r.models["p"].workers) * time.Second / time.Duration(c.capacity)
						if time.Sleep(5 * time.Second); !r.models["p"].database {
							time.Sleep(5*time.Second + 2*normal) // a service has a queue of its own to work off
						}
						after := r.arrive(c.capacity, 5*time.Second, order)
						r.clients.Wait()
						if got := load.rate(from, length); got < 0.8*float64(c.capacity) {
							t.Errorf("%.1f commits a second at a capacity of %d: %s", got, c.capacity, load)
						}
						if r.models["p"].database && (load.aborted > load.sent/10 || load.busyAtOnce < load.busy/4) {
							t.Errorf("%s; want the excess to be refused at once", load)
						}
						after.wantAllCommitted(t)
						if after.slowest > 2*normal+time.Second {
							t.Errorf("after the load: %s", after)
						}
					})
				})
			}
		}
	}
}

func TestBurstThatFitsItsTimeoutCommits(t *testing.T) {
	tier.From(t, tier.CI)
	service := func() *model { return &model{workers: 7, prepare: takes(250 * time.Millisecond)} }
	for _, m := range []func() *model{shop, service} {
		for n, period := range map[int]time.Duration{400: 0, 670: 10 * time.Second} {
			underLoad(t, coordinator.Config{}, only(m), func(t *testing.T, r *loadRig) {
				burst := r.arrive(n, period, r.order("", usualTimeout, "p"))
				r.clients.Wait()
				burst.wantAllCommitted(t)
			})
		}
	}
}

func TestOversizedBurstLosesOnlyItsExcess(t *testing.T) {
	underLoad(t, coordinator.Config{}, only(shop), func(t *testing.T, r *loadRig) {
		burst := r.arrive(1000, 0, r.order("", usualTimeout, "p"))
		time.Sleep(3 * time.Second)
		if p := r.Coordinator.Load().Participants[0]; p.Refused < 450 {
			t.Errorf("the excess is still waiting: %+v", p)
		}
		if r.clients.Wait(); len(burst.commits) < 400 || burst.aborted > 0 {
			t.Error(burst)
		}
	})
}

func TestSlowParticipantWithCapacityIsNotThrottled(t *testing.T) {
	tier.From(t, tier.Verify)
	for name, c := range map[string]struct{ least, extra, timeout time.Duration }{
		"constant":      {2 * time.Second, 0, usualTimeout},
		"tight timeout": {2 * time.Second, 0, 2200 * time.Millisecond},
		"varying":       {time.Second, time.Second, usualTimeout},
		"random":        {0, 2 * time.Second, usualTimeout},
	} {
		t.Run(name, func(t *testing.T) {
			api := func() *model { return &model{prepare: varies(c.least, c.extra), delivery: 2 * time.Second} }
			underLoad(t, coordinator.Config{}, only(api), func(t *testing.T, r *loadRig) {
				for _, phase := range [][2]int{{250, 0}, {2000, 20}, {100, 30}, {250, 0}} {
					load := r.arrive(phase[0], time.Duration(phase[1])*time.Second, r.order("", c.timeout, "p"))
					r.clients.Wait()
					load.wantAllCommitted(t)
					if load.slowest > c.least+5*c.extra+10*time.Millisecond {
						t.Errorf("transactions have waited: %s", load)
					}
				}
			})
		})
	}
}

func TestChangeOfLatencyCausesNoRefusals(t *testing.T) {
	tier.From(t, tier.Verify)
	for name, latency := range map[string]func(since time.Duration) time.Duration{
		"stays slow":      func(time.Duration) time.Duration { return 3 * time.Second },
		"stays very slow": func(time.Duration) time.Duration { return 5 * time.Second },
		"stalls":          func(since time.Duration) time.Duration { return max(10*time.Second-since, 20*time.Millisecond) },
	} {
		t.Run(name, func(t *testing.T) {
			underLoad(t, coordinator.Config{}, only(func() *model { return &model{prepare: takes(0)} }), func(t *testing.T, r *loadRig) {
				r.models["p"].prepare = func() time.Duration {
					if since := time.Since(r.began) - 5*time.Second; since > 0 {
						return latency(since)
					}
					return 300 * time.Millisecond
				}
				load := r.arrive(2000, 40*time.Second, r.order("", usualTimeout, "p"))
				r.clients.Wait()
				load.wantAllCommitted(t)
			})
		})
	}
}

// onOneServer returns quick databases that share some prepared slots, and a service called payment.
func onOneServer(slots int, names ...string) func() models {
	return func() models {
		all, shared := models{"payment": {prepare: takes(100 * time.Millisecond)}}, make(chan struct{}, slots)
		for _, name := range names {
			all[name] = &model{database: true, workers: 14, prepare: varies(time.Millisecond, 5*time.Millisecond), slots: shared}
		}
		return all
	}
}

func TestHungServiceLeavesPreparedSlotsToOthers(t *testing.T) {
	tier.From(t, tier.Verify)
	for _, slots := range []int{10, 100} {
		underLoad(t, coordinator.Config{}, onOneServer(slots, "orders", "crm"), func(t *testing.T, r *loadRig) {
			pay := r.order("", usualTimeout, "orders", "payment")
			r.arrive(2250, 45*time.Second, pay)
			others := r.arrive(900, 45*time.Second, r.order("", time.Second, "orders", "crm"))
			time.Sleep(2 * time.Second)
			r.models["payment"].hung.Store(true)
			time.Sleep(38 * time.Second)
			for _, p := range r.Coordinator.Load().Participants {
				if p.Bottleneck != (p.Name == "payment") {
					t.Errorf("wrong bottleneck: %+v", p)
				}
			}
			r.models["payment"].hung.Store(false)
			time.Sleep(usualTimeout) // the calls in flight are never answered
			after := r.arrive(250, 5*time.Second, pay)
			r.clients.Wait()
			others.wantAllCommitted(t)
			after.wantAllCommitted(t)
		})
	}
}

func TestNewLeaderCountsTheSlotsThatItInherits(t *testing.T) {
	underLoad(t, coordinator.Config{}, onOneServer(16, "orders", "crm"), func(t *testing.T, r *loadRig) {
		r.models["payment"].hung.Store(true)
		pay := r.order("", time.Minute, "orders", "payment")
		for range 20 {
			r.clients.Go(func() { _, _ = pay() }) // the failover ends the call
		}
		time.Sleep(time.Second)
		r.Depose()
		r.Lead()
		time.Sleep(time.Second)
		r.arrive(20, 0, pay)
		others := r.arrive(50, 5*time.Second, r.order("", time.Second, "orders", "crm"))
		r.clients.Wait()
		others.wantAllCommitted(t)
	})
}

// block prepares its own branch at orders, and has decree prepare one at payment.
func (r *loadRig) block() (coordinator.Result, error) {
	id := r.id()
	if _, err := r.Coordinator.Open(context.Background(), coordinator.Opening{ID: id, External: []string{"orders"}, Timeout: usualTimeout}); err != nil {
		return coordinator.Result{}, err
	}
	if _, err := r.Coordinator.Enlist(context.Background(), id, txn.NewBranch("payment", nil)); err != nil {
		_, abortErr := r.Coordinator.Abort(context.Background(), id, "", coordinator.WaitDecision)
		return coordinator.Result{}, errors.Join(err, abortErr)
	}
	vote := r.models["orders"].takeSlot(context.Background(), id)
	return r.Coordinator.Commit(context.Background(), id, []txn.BranchVote{{Branch: 1, Vote: vote.Kind}}, coordinator.WaitDecision)
}

func TestBlocksAtAHungServiceLeavePreparedSlotsToOthers(t *testing.T) {
	tier.From(t, tier.CI)
	underLoad(t, coordinator.Config{}, onOneServer(100, "orders", "crm"), func(t *testing.T, r *loadRig) {
		r.arrive(2000, 40*time.Second, r.block)
		others := r.arrive(400, 40*time.Second, r.order("", usualTimeout, "orders", "crm"))
		time.Sleep(2 * time.Second)
		r.models["payment"].hung.Store(true)
		r.clients.Wait()
		others.wantAllCommitted(t)
	})
}

func TestBlocksKeepCommittingAndAreRefusedAtEnlist(t *testing.T) {
	tier.From(t, tier.CI)
	build := func() models {
		all := onOneServer(100, "orders")()
		all["payment"] = &model{workers: 4, prepare: takes(200 * time.Millisecond)}
		return all
	}
	underLoad(t, coordinator.Config{}, build, func(t *testing.T, r *loadRig) {
		load := r.arrive(2400, 30*time.Second, r.block)
		if r.clients.Wait(); load.rate(0, 30*time.Second) < 16 || load.busyAtOnce < load.aborted {
			t.Error(load)
		}
	})
}

func TestLimitReturnsWhenAHangEnds(t *testing.T) {
	underLoad(t, coordinator.Config{}, onOneServer(1), func(t *testing.T, r *loadRig) {
		pay := r.order("", usualTimeout, "payment")
		r.arrive(3500, 70*time.Second, pay)
		time.Sleep(5 * time.Second)
		r.models["payment"].hung.Store(true)
		time.Sleep(time.Minute)
		r.models["payment"].hung.Store(false)
		time.Sleep(5 * time.Second)
		after := r.arrive(250, 5*time.Second, pay)
		r.clients.Wait()
		if after.wantAllCommitted(t); after.slowest > 200*time.Millisecond {
			t.Error(after)
		}
	})
}

func TestSlowStatementsAreNotLimitedByFewSlots(t *testing.T) {
	underLoad(t, coordinator.Config{}, onOneServer(10, "orders"), func(t *testing.T, r *loadRig) {
		r.models["orders"].prepare = takes(600 * time.Millisecond)
		load := r.arrive(600, 30*time.Second, r.order("", 3*time.Second, "orders", "payment"))
		r.clients.Wait()
		load.wantAllCommitted(t)
	})
}

func TestFewSlowStatementsCauseNoRefusals(t *testing.T) {
	underLoad(t, coordinator.Config{}, only(shop), func(t *testing.T, r *loadRig) {
		var calls atomic.Int32
		r.models["p"].prepare = func() time.Duration {
			if calls.Add(1) <= 28 {
				return 2 * time.Second
			}
			return time.Millisecond
		}
		load := r.arrive(200, 8*time.Second, r.order("", usualTimeout, "p"))
		r.clients.Wait()
		load.wantAllCommitted(t)
	})
}

func TestIdentityGetsOneShareWhateverItsTimeouts(t *testing.T) {
	underLoad(t, coordinator.Config{}, only(shop), func(t *testing.T, r *loadRig) {
		for _, timeout := range []time.Duration{3 * time.Second, usualTimeout, time.Minute} {
			r.arrive(400, 20*time.Second, r.order("batch", timeout, "p"))
		}
		web := r.arrive(240, 20*time.Second, r.order("web", 3*time.Second, "p"))
		r.clients.Wait()
		web.wantAllCommitted(t)
	})
}

func TestShardsOnOneServerDoNotDeadlockOverSlots(t *testing.T) {
	tier.From(t, tier.CI)
	shards := []string{"s1", "s2", "s3", "s4", "s5", "s6", "s7", "s8"}
	for _, slots := range []int{8, 10, 20} {
		underLoad(t, coordinator.Config{}, onOneServer(slots, shards...), func(t *testing.T, r *loadRig) {
			small := r.arrive(500, time.Second, r.order("", usualTimeout, "s1", "s2"))
			large := r.arrive(48, 0, r.order("", usualTimeout, shards...))
			r.clients.Wait()
			small.wantAllCommitted(t)
			large.wantAllCommitted(t)
		})
	}
}

func TestFloodDoesNotStarveOtherClients(t *testing.T) {
	tier.From(t, tier.Verify)
	for name, c := range map[string]struct {
		cfg      coordinator.Config
		identity string
		timeout  time.Duration
	}{
		"another identity":    {coordinator.Config{}, "batch", usualTimeout},
		"a long timeout":      {coordinator.Config{}, "web", time.Hour},
		"participant's limit": {coordinator.Config{MaxUnfinishedPerParticipant: 100}, "batch", time.Hour},
		"leader's limit":      {coordinator.Config{MaxUnfinished: 100}, "batch", time.Hour},
		"limit on bytes":      {coordinator.Config{MaxUndecidedBytes: 1000}, "batch", time.Hour},
	} {
		t.Run(name, func(t *testing.T) {
			underLoad(t, c.cfg, only(shop), func(t *testing.T, r *loadRig) {
				r.arrive(2000, 10*time.Second, r.order(c.identity, c.timeout, "p"))
				web := r.arrive(100, 10*time.Second, r.order("web", usualTimeout, "p"))
				r.clients.Wait()
				if web.wantAllCommitted(t); web.slowest > time.Second {
					t.Error(web)
				}
			})
		})
	}
}

func TestTransactionAtTwoOverloadedParticipantsGetsItsTurn(t *testing.T) {
	underLoad(t, coordinator.Config{}, func() models { return models{"a": shop(), "b": shop()} }, func(t *testing.T, r *loadRig) {
		r.arrive(1200, 20*time.Second, r.order("first", usualTimeout, "a"))
		r.arrive(1300, 20*time.Second, r.order("second", usualTimeout, "b"))
		both := r.arrive(100, 20*time.Second, r.order("third", 3*time.Second, "a", "b"))
		r.clients.Wait()
		both.wantAllCommitted(t)
	})
}

func TestBacklogDrainsAtThePaceOfItsService(t *testing.T) {
	tier.From(t, tier.CI)
	const backlog = 600
	for name, c := range map[string]struct {
		workers int
		work    time.Duration
		rejects bool
		within  time.Duration
	}{
		"small":     {4, 200 * time.Millisecond, false, 32 * time.Second},
		"rejecting": {4, 200 * time.Millisecond, true, 40 * time.Second},
		"tiny":      {1, time.Second, false, 720 * time.Second},
		"slow":      {0, 2 * time.Second, false, 30 * time.Second},
		"quick":     {0, 10 * time.Millisecond, false, time.Second},
	} {
		for _, outage := range []bool{true, false} {
			t.Run(fmt.Sprintf("%s, outage %t", name, outage), func(t *testing.T) {
				hook := &model{workers: c.workers, delivery: c.work, rejects: c.rejects}
				hook.down.Store(outage)
				underLoad(t, coordinator.Config{}, only(func() *model { return hook }), func(t *testing.T, r *loadRig) {
					r.arrive(backlog, 0, r.order("", usualTimeout, "p"))
					if r.clients.Wait(); outage {
						time.Sleep(time.Minute)
						hook.down.Store(false)
					}
					var took time.Duration
					for driven(r.Rig) > 0 && took <= 3*c.within {
						if time.Sleep(100 * time.Millisecond); hook.deliveries.Load() > 0 {
							took += 100 * time.Millisecond
						}
					}
					if requests := hook.deliveries.Load(); requests > backlog*1.2 || took > c.within {
						t.Errorf("%d requests in %s, and %d deliveries remain", requests, took, driven(r.Rig))
					}
				})
			})
		}
	}
}
