package messages

import (
	"context"
	"errors"
	"fmt"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/decree-tx/decree/participants/participanttest/brokers"
	"github.com/decree-tx/decree/participants/participanttest/poll"
)

// rabbitMQ is one RabbitMQ server with a quorum queue.
type rabbitMQ struct {
	t       testing.TB
	server  *brokers.Server
	address string
}

func startRabbitMQ(t testing.TB, via route) broker {
	r := &rabbitMQ{t: t, server: brokers.RabbitMQ(t)}
	r.address = via(r.server.Address)
	r.open()
	r.server.SyncDeclarations()
	return r
}

// open declares the queue, and returns a channel and the number of messages in the queue.
func (r *rabbitMQ) open() (channel *amqp.Channel, messages int) {
	r.t.Helper()
	poll.NoError(r.t, "the quorum queue", func() error {
		conn, err := amqp.Dial("amqp://guest:guest@" + r.address)
		if err != nil {
			return err
		}
		r.t.Cleanup(func() { conn.Close() }) // The server may have been killed.
		if channel, err = conn.Channel(); err != nil {
			return err
		}
		queue, err := channel.QueueDeclare(destination, true, false, false, false, amqp.Table{amqp.QueueTypeArg: amqp.QueueTypeQuorum})
		messages = queue.Messages
		return err
	})
	return channel, messages
}

func (r *rabbitMQ) settings() map[string]any { return servers(r.address) }

func (r *rabbitMQ) kill() func() {
	r.server.Kill()
	return r.server.Start
}

func (r *rabbitMQ) read(ctx context.Context) (all []received) {
	channel, messages := r.open()
	deliveries, err := channel.ConsumeWithContext(ctx, destination, "", true, false, false, false, nil)
	must(r.t, err)
	for len(all) < messages {
		m, ok := <-deliveries
		if !ok {
			r.t.Fatalf("the consumer ended after %d of %d messages", len(all), messages)
		}
		all = append(all, received{fmt.Sprint(m.Headers["Message-Key"]), fmt.Sprint(m.Headers["Message-Sequence"]), m.Body})
	}
	return all
}

func (r *rabbitMQ) connect() publisher {
	channel, _ := r.open()
	must(r.t, channel.Confirm(false))
	return func(id, key string, body []byte) func() error {
		confirmation, err := channel.PublishWithDeferredConfirm("", destination, true, false,
			amqp.Publishing{MessageId: id, DeliveryMode: amqp.Persistent, Headers: amqp.Table{"Message-Key": key}, Body: body})
		return func() error {
			if err == nil && !confirmation.Wait() {
				return errors.New("RabbitMQ did not confirm the message")
			}
			return err
		}
	}
}
