package message

import (
	"context"
	"errors"
	"fmt"
	"strings"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/decree-tx/decree/participants"
)

// checkQueue returns an error if a message must wait because its queue is not durable. AMQP does not reveal the
// queues behind an exchange, so this applies only to the default one. RabbitMQ logs each check as a channel error,
// so a queue that passes is checked again only after it has been missing.
func (s *rabbitSession) checkQueue(ctx context.Context, r *route, queue string) error {
	name := transientQueue + ":" + queue
	if s.exchange != "" || r.checked.Load() || s.config.Accept.Has(name) || s.conn.Properties["product"] != "RabbitMQ" {
		return nil
	}
	if err := r.trial.acquire(ctx); err != nil {
		return err
	}
	defer r.trial.release()
	if r.checked.Load() {
		return nil
	}
	refusal, err := s.compareQueue(ctx, queue)
	switch {
	case err != nil:
		return err
	case refusal.Code == amqp.ResourceLocked, strings.Contains(refusal.Reason, "inequivalent arg 'durable'"):
		return s.config.holdFor(queue, participants.Finding{
			Name:   name,
			Detail: fmt.Sprintf("queue %s is transient or exclusive, so a restart loses its messages: delete it and declare it as durable", queue),
		})
	}
	r.checked.Store(true)
	return s.config.holdFor(queue)
}

// compareQueue returns RabbitMQ's objection to the declaration of a durable queue, which is the only way in AMQP to
// learn whether one is durable. RabbitMQ compares that first. The invalid length keeps it from creating the queue.
func (s *rabbitSession) compareQueue(ctx context.Context, queue string) (*amqp.Error, error) {
	c, err := s.lease(ctx)
	if err != nil {
		return nil, err
	}
	defer s.leases.release()
	defer c.amqp.Close()
	const durable = true
	_, err = c.amqp.QueueDeclare(queue, durable, false, false, false, amqp.Table{amqp.QueueMaxLenArg: int32(-1)})
	refusal, refused := errors.AsType[*amqp.Error](err)
	switch {
	case err == nil:
		return &amqp.Error{}, nil
	case !refused || s.conn.IsClosed():
		return nil, fmt.Errorf("%w: %w", errConnectionLost, err)
	}
	return refusal, nil
}
