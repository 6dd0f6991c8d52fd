package client_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"net"
	"time"

	"github.com/decree-tx/decree/transport/client"
)

// This example transfers money between two banks and handles every possible outcome.
func Example() {
	c, err := client.New(client.Config{Endpoints: demoCluster()})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()

	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	r, err := c.Submit(ctx, client.Transaction{Branches: []client.Branch{
		client.JSON("bank-a", map[string]any{"op": "add", "key": "alice", "amount": -30, "min": 0}),
		client.JSON("bank-b", map[string]any{"op": "add", "key": "bob", "amount": 30}),
	}})
	var unknown *client.UnknownError
	switch {
	case errors.As(err, &unknown):
		fmt.Println("outcome unknown, retry with", unknown.TxID)
	case err != nil:
		fmt.Println("not run:", err)
	case r.Damage != client.NoDamage:
		fmt.Println("alert an operator:", r.Err())
	case r.Outcome == client.Aborted:
		fmt.Println("aborted:", r.Reason)
	default:
		fmt.Println(r.Outcome, "delivered:", r.Delivered)
	}
	// Output: committed delivered: true
}

// This example enlists branches one at a time. The transaction aborts unless it is
// committed before its timeout.
func ExampleClient_Begin() {
	c, err := client.New(client.Config{Endpoints: demoCluster()})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()

	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	tx, err := c.Begin(ctx, time.Minute)
	if err != nil {
		log.Fatal(err)
	}
	if _, err := tx.Enlist(ctx, client.Bytes("bank-a", []byte("debit"))); err != nil {
		tx.Abort(ctx, "could not enlist")
		log.Fatal(err)
	}
	r, err := tx.Commit(ctx)
	if err != nil {
		log.Fatal(err)
	}
	if err := r.Err(); err != nil {
		log.Fatal(err) // aborted, or committed with damage
	}
	fmt.Println(r.Outcome)
	// Output: committed
}

// This example rebuilds and resubmits a transaction after an abort. Its policy also
// retries when a participant votes no.
func ExampleClient_Run() {
	c, err := client.New(client.Config{Endpoints: demoCluster()})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()

	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	policy := client.Policy{Attempts: 5, Retry: client.OnCodes(client.AbortUnavailable, client.AbortVote)}
	_, err = c.Run(ctx, policy, func() client.Transaction {
		return client.Transaction{Branches: []client.Branch{client.Bytes("bank-a", []byte("debit"))}}
	})
	fmt.Println(err)
	// Output: <nil>
}

// This example shards transactions across three clusters. The client is in the second
// cluster's region, so it creates its transactions there, but it can look up transactions
// in all three.
func ExampleGroups() {
	g, err := client.NewGroups(client.GroupsConfig{
		Clusters: []client.Config{{Endpoints: demoGroup(1)}, {Endpoints: demoGroup(2)}, {Endpoints: demoGroup(3)}},
		Near:     []int{2},
	})
	if err != nil {
		log.Fatal(err)
	}
	defer g.Close()

	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	r, err := g.Submit(ctx, client.Transaction{Branches: []client.Branch{client.Bytes("bank-a", []byte("debit"))}})
	if err != nil {
		log.Fatal(err) // rejected, or a *client.UnknownError: retry with its txid
	}
	if err := r.Err(); err != nil {
		log.Fatal(err) // aborted, or committed with damage
	}
	fmt.Println(r.Outcome)
	// Output: committed
}

// demoGroup starts a scripted cluster that is one of three groups.
func demoGroup(number int) []string {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		log.Fatal(err)
	}
	n := &node{group: client.Group{Number: number, Of: 3}}
	n.serve(l)
	return []string{n.addr}
}

// demoCluster is a scripted node that commits everything.
func demoCluster() []string {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		log.Fatal(err)
	}
	n := &node{}
	n.serve(l)
	return []string{n.addr}
}
