package main

import (
	"context"
	"encoding/json"
	"fmt"

	"gorm.io/gorm"

	"github.com/decree-tx/decree/transport/branch/decreesql"
	"github.com/decree-tx/decree/transport/client"
)

// routes lists the ways in which a stack can write during a block. The suite's escapes_test.go describes them.
func routes(s stack) []string {
	all := []string{"named", "second", "unnamed", "nested", "submit", "child/handle", "child/submit", "child/background", "read", "bystander", "outlive"}
	if _, ok := s.(gormStack); ok {
		return append(all, "hook")
	}
	return all
}

// An auditedItem is never saved itself, but its hook saves an item.
type auditedItem struct{ ID int64 }

// TableName overrides the plural that GORM would use.
func (auditedItem) TableName() string { return "item" }

// BeforeDelete is a hook of GORM.
func (a *auditedItem) BeforeDelete(db *gorm.DB) error {
	return db.Create(&item{ID: -a.ID, Note: "hook"}).Error
}

// escape inserts a row by one of the routes.
func (r *run) escape(ctx context.Context, handles tables, s step) error {
	if s.Outside {
		ctx = client.OutsideTransaction(ctx)
	}
	into := func(participant string) body {
		return func(ctx context.Context, _ transaction, own tables) (json.RawMessage, error) {
			return nil, own(participant).insert(ctx, s.ID, s.Route)
		}
	}
	submit := func(ctx context.Context) error {
		insert := client.JSON("orders", map[string]any{"name": "insert", "args": []int64{s.ID}})
		result, err := r.decree.Submit(ctx, client.Transaction{Branches: []client.Branch{insert}, Wait: client.WaitDelivery})
		if err != nil {
			return err
		}
		return result.Err()
	}
	switch s.Route {
	case "named":
		return r.stack.table("orders").insert(ctx, s.ID, s.Route)
	case "second":
		return r.stack.plain(ctx, []string{"orders"}, into("orders"))
	case "unnamed":
		return r.stack.table("billing").insert(ctx, s.ID, s.Route)
	case "nested":
		_, _, err := r.stack.transact(ctx, []string{"billing"}, decreesql.Options{}, into("billing"))
		return err
	case "submit":
		return submit(ctx)
	case "hook":
		return handles("orders").(gormTable).db.Delete(&auditedItem{ID: -s.ID}).Error
	case "child/handle":
		return <-inGoroutine(func() error { return handles("orders").insert(ctx, s.ID, s.Route) })
	case "child/submit":
		return <-inGoroutine(func() error { return submit(context.WithoutCancel(ctx)) })
	case "child/background", "bystander":
		return <-inGoroutine(func() error { return submit(context.Background()) })
	case "read":
		if _, err := r.stack.table("billing").read(ctx, s.ID); err != nil {
			return err
		}
		_, err := r.stack.table("orders").read(ctx, s.ID)
		return err
	case "outlive":
		r.outliving = func() error { return submit(context.WithoutCancel(ctx)) }
		return nil
	}
	return fmt.Errorf("unknown route %q", s.Route)
}

func inGoroutine(f func() error) <-chan error {
	result := make(chan error, 1)
	go func() { result <- f() }()
	return result
}
