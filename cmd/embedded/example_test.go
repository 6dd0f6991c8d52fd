package embedded_test

// These examples are not in package client, because "go mod tidy" downloads what a package's tests
// import. Every user of the client would get the dependencies of all drivers.

import (
	"context"
	"errors"
	"fmt"
	"log"
	"time"

	"github.com/decree-tx/decree/cmd/embedded"
	"github.com/decree-tx/decree/transport/branch"
	"github.com/decree-tx/decree/transport/client"
)

// A request with an idempotency key commits once, however often it is submitted.
func Example_key() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	c, err := embedded.Start(ctx, embedded.Config{Participants: "payments: {driver: sim}"})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()

	pay := func(cents int) (client.Result, error) {
		return c.Submit(ctx, client.Transaction{Key: "order-4711", Branches: []client.Branch{client.JSON("payments", cents)}})
	}
	first, err := pay(1999)
	fmt.Println(first.Outcome, err)
	again, err := pay(1999)
	fmt.Println("same transaction:", again.TxID == first.TxID, err)
	_, err = pay(500)
	fmt.Println("another amount is rejected:", errors.Is(err, client.ErrKeyReused))
	// Output:
	// committed <nil>
	// same transaction: true <nil>
	// another amount is rejected: true
}

// An abort is a result, not an error of Submit. Its reason says whether a retry can help.
func Example_abort() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	c, err := embedded.Start(ctx, embedded.Config{Services: embedded.Services{"stock": soldOut{}}})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()

	r, err := c.Submit(ctx, client.Transaction{Key: "order-4711", Branches: []client.Branch{client.Bytes("stock", []byte("tea"))}})
	if err != nil {
		log.Fatal(err)
	}
	if aborted, ok := errors.AsType[*client.AbortedError](r.Err()); ok {
		fmt.Printf("%s: %s (retry: %t)\n", aborted.Reason.Participant, aborted.Reason.Detail, aborted.Reason.Retry)
	}
	// Output: stock: tea is sold out (retry: false)
}

// soldOut is a service that votes no.
type soldOut struct{}

func (soldOut) Prepare(_ context.Context, b branch.Branch) (branch.Vote, error) {
	return branch.No("%s is sold out", b.Payload), nil
}
func (soldOut) Commit(context.Context, branch.Branch) error { return nil }
func (soldOut) Abort(context.Context, branch.Branch) error  { return nil }

// If the context ends before the response, the transaction may still commit. Submit it again with the same
// key to learn its outcome, or give up with AbortKey.
func Example_unknownOutcome() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	request, disconnect := context.WithCancel(ctx)
	defer disconnect()
	resume := make(chan struct{})
	payments := onPrepare(func() {
		disconnect() // The caller leaves while the service is still working.
		<-resume
	})
	c, err := embedded.Start(ctx, embedded.Config{Services: embedded.Services{"payments": payments}})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()

	order := client.Transaction{Key: "order-4711", Branches: []client.Branch{client.JSON("payments", 1999)}}
	_, err = c.Submit(request, order)
	close(resume)
	if unknown, ok := errors.AsType[*client.UnknownError](err); ok {
		fmt.Println("unknown:", unknown.Key)
		r, err := c.Submit(ctx, order)
		fmt.Println(r.Outcome, err)
	}
	// Output:
	// unknown: order-4711
	// committed <nil>
}

// onPrepare is a service that calls the function and votes yes.
type onPrepare func()

func (f onPrepare) Prepare(context.Context, branch.Branch) (branch.Vote, error) {
	f()
	return branch.Yes(), nil
}
func (onPrepare) Commit(context.Context, branch.Branch) error { return nil }
func (onPrepare) Abort(context.Context, branch.Branch) error  { return nil }

// A failover needs no code in the application. The client finds the next leader, which has every decision.
func Example_failover() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	c, err := embedded.Start(ctx, embedded.Config{Participants: "payments: {driver: sim, commit_delay: 200ms}"})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()

	order := client.Transaction{Key: "order-4711", Branches: []client.Branch{client.JSON("payments", 1999)}}
	order.Wait = client.WaitDecision // Return before the participant has committed.
	before, err := c.Submit(ctx, order)
	fmt.Println(before.Outcome, err)

	if err := c.CrashLeader(); err != nil {
		log.Fatal(err)
	}
	order.Wait = client.WaitDelivery
	after, err := c.Submit(ctx, order)
	fmt.Println(after.Outcome, err)
	fmt.Println("same transaction:", after.TxID == before.TxID)
	// Output:
	// committed <nil>
	// committed <nil>
	// same transaction: true
}
