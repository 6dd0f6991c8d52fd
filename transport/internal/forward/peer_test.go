package forward

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/transport/internal/apierr"
)

// silentNode is a node whose questions to other nodes are never answered.
type silentNode struct{ *fakeNode }

func (silentNode) APIAddress(ctx context.Context, _ string) (string, error) {
	<-ctx.Done()
	return "", ctx.Err()
}

// A caller's deadline also bounds the wait for the leader's address.
func TestCallDoesNotWaitForAddressLookup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		link := newPeerLink(Config{Node: silentNode{}})
		defer link.close()
		ctx, cancel := context.WithTimeout(t.Context(), addressTimeout/2)
		defer cancel()
		_, err := link.connect(ctx, cluster.Peer{ID: "n1"})
		if !errors.Is(err, apierr.ErrUnreachable) || len(link.lock) == 0 {
			t.Errorf("got %v, want errUnreachable while the lookup is still in progress", err)
		}
	})
}
