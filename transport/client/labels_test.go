package client_test

import (
	"context"
	"errors"
	"maps"
	"strings"
	"testing"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

type labels = map[string]string

func (b *blockTest) wantLabels(what string, got, want labels) {
	b.Helper()
	if !maps.Equal(got, want) {
		b.Errorf("%s has the labels %v, want %v", what, got, want)
	}
}

func TestLabelsTravelWithTheCallsThatABlockMakesAnyway(t *testing.T) {
	testBlocks(t, func(b *blockTest) {
		b.fault = loseBegin
		b.want(b.transact(b.Context(), client.BeginOptions{Labels: labels{"shop": "eu"}}, func(ctx context.Context, tx *client.Tx) error {
			tx.Label("order", 4711)
			err := tx.AddPrepared(ctx, client.JSON("payments", 1), nil)
			tx.Label("shop", "us")
			return err
		}), nil)
		if got := methods(b.requests); got != "Begin Enlist Commit" {
			b.Errorf("the calls were %s", got)
		}
		commit := sent[decreev1.CommitRequest](b)[0]
		b.wantLabels("Begin", sent[decreev1.BeginRequest](b)[0].Labels, labels{"shop": "eu"})
		b.wantLabels("Enlist", sent[decreev1.EnlistRequest](b)[0].Labels, labels{"order": "4711"})
		b.wantLabels("Commit", commit.Labels, labels{"order": "4711", "shop": "us"})
		b.wantLabels("the Begin in Commit", commit.Begin.GetLabels(), labels{"shop": "eu"})
	})
}

func TestAbortCarriesLabelsThatCanBeEncoded(t *testing.T) {
	testBlocks(t, func(b *blockTest) {
		errOwn := errors.New("sold out")
		b.want(b.transact(b.Context(), client.BeginOptions{}, func(_ context.Context, tx *client.Tx) error {
			tx.Label("note", "\xff")
			tx.Label("dump", strings.Repeat("x", 10<<20))
			return errOwn
		}), errOwn)
		b.wantLabels("Abort", sent[decreev1.AbortRequest](b)[0].Labels, labels{"note": "\uFFFD", "dump": strings.Repeat("x", 1024)})
	})
}

func TestJoinedBlockSendsNoLabels(t *testing.T) {
	testBlocks(t, func(b *blockTest) {
		header := "01890a5d-ac96-774b-bcce-b302099a8057.secret"
		b.want(client.JoinOn(b.Context(), b.decree, header, client.BeginOptions{}, b, func(ctx context.Context, tx *client.Tx) error {
			tx.Label("order", 1)
			return addEvent(ctx, tx)
		}), nil)
		b.wantLabels("Enlist", sent[decreev1.EnlistRequest](b)[0].Labels, nil)
	})
}
