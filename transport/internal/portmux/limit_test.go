//test:race

package portmux

import (
	"context"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/decree-tx/decree/transport/internal/budget"
)

func TestAFullPortClosesOnlyConnectionsWithoutCalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		l, began := newLimiter(3), time.Now()
		accept := func() *Slot {
			conn, _ := net.Pipe()
			return l.add(ctx, conn)
		}
		busy, silent, idle := accept(), accept(), accept()
		for _, s := range []*Slot{busy, busy, idle} {
			s.Enter(budget.Class{})
		}
		busy.Leave()
		idle.Leave()

		accept().Enter(budget.Class{})
		if !idle.closed || silent.closed || time.Since(began) != idleGrace {
			t.Fatalf("after %s, idle is %+v and silent is %+v", time.Since(began), idle, silent)
		}
		if idle.Enter(budget.Class{}) {
			t.Error("a call started on an evicted connection")
		}
		accept().Enter(budget.Class{})
		if !silent.closed || time.Since(began) != requestGrace {
			t.Fatalf("after %s, silent is %+v", time.Since(began), silent)
		}
		if accept() != nil || busy.closed {
			t.Error("a connection with a call was replaced")
		}
	})
}
