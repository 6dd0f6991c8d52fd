package async

import (
	"testing"
	"testing/synctest"
)

// No task waits for another (R3), and idle goroutines are bounded (R14).
func TestPoolRunsAllTasksAtOnceAndReusesGoroutines(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const maxIdle = 8
		p := &Pool{MaxIdle: maxIdle}
		ran := make(chan int, 2*maxIdle)
		hold := make(chan struct{})
		for range 2 * maxIdle { // concurrently
			p.Start(taskFunc(func() { <-hold; ran <- 1 }))
		}
		synctest.Wait()
		close(hold)
		synctest.Wait()
		if len(ran) != 2*maxIdle || len(p.idle) != maxIdle {
			t.Errorf("%d ran, %d are idle", len(ran), len(p.idle))
		}
		for range 10 { // sequentially
			p.Start(taskFunc(func() { <-ran }))
			synctest.Wait()
			if len(p.idle) != maxIdle {
				t.Fatalf("%d are idle", len(p.idle))
			}
		}
		p.Close()
	})
}

type taskFunc func()

func (f taskFunc) Run() { f() }
