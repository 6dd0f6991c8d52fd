package clienttest_test

import (
	"context"
	"errors"
	"fmt"

	"github.com/decree-tx/decree/transport/client"
	"github.com/decree-tx/decree/transport/client/clienttest"
)

// checkout is the code under test. With decreepg, decreesql or decreegorm, it would also write to its databases.
func checkout(ctx context.Context, c client.Cluster, order int) (authorization string, err error) {
	options := client.BeginOptions{Key: fmt.Sprint("order-", order)}
	authorization, _, err = client.Transact(ctx, c, options, func(ctx context.Context, tx *client.Tx) (string, error) {
		tx.Label("order", order)
		var payment struct{ ID string }
		if err := tx.AddPrepared(ctx, client.JSON("payments", map[string]int{"cents": 1999}), &payment); err != nil {
			return "", err
		}
		return payment.ID, tx.Add(ctx, client.JSON("events", map[string]any{"destination": "orders.placed", "body": order}))
	})
	return authorization, err
}

func ExampleSimulate() {
	sim := clienttest.Simulate(clienttest.Stubs{"payments": clienttest.Returns(map[string]string{"id": "auth-1"})})
	defer sim.Close()

	for range 2 { // The second call replays the key.
		fmt.Println(checkout(context.Background(), sim.Client, 4711))
	}
	for _, b := range sim.Committed() {
		fmt.Println(b.Participant, b.Payload)
	}
	// Output:
	// auth-1 <nil>
	// auth-1 <nil>
	// payments {"cents":1999}
	// events {"body":4711,"destination":"orders.placed"}
}

func ExampleDeclines() {
	sim := clienttest.Simulate(clienttest.Stubs{"payments": clienttest.Declines("the card has expired")})
	defer sim.Close()

	_, err := checkout(context.Background(), sim.Client, 4711)
	if aborted, ok := errors.AsType[*client.AbortedError](err); ok {
		fmt.Println(aborted.Reason)
	}
	t := sim.Transactions()[0]
	fmt.Println(t.Outcome, t.Labels, sim.Committed())
	// Output:
	// vote by "payments": the card has expired
	// aborted map[order:4711] []
}
