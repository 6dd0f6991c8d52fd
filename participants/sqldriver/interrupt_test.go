package sqldriver

import (
	"context"
	"testing"
	"testing/synctest"
)

func TestInterruptIsRepeatedUntilTheGraceEnds(t *testing.T) {
	for name, needed := range map[string]int{"the second interrupt works": 2, "no interrupt works": -1} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, cancel := context.WithCancel(t.Context())
				stopped, sent, keptConnection := make(chan struct{}), 0, false
				interrupted, err := Interruptible(ctx, func(context.Context) error {
					if sent++; sent == needed {
						close(stopped)
					}
					return nil
				}, func(running context.Context) {
					cancel()
					select {
					case <-stopped:
						keptConnection = true
					case <-running.Done():
					}
				})
				if want := needed > 0; !interrupted || keptConnection != want || (err == nil) != want {
					t.Errorf("interrupted: %t, connection kept: %t, error: %v", interrupted, keptConnection, err)
				}
			})
		})
	}
}
