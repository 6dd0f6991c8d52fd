package message

import (
	"errors"
	"fmt"
	"sync"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/decree-tx/decree/participants"
)

// maxUnconfirmed is how many messages can wait for their confirms on one channel.
const maxUnconfirmed = 512

var errUnroutable = errors.New("the message was not routed to any queue")

// rabbitChannel is a channel in confirm mode. Its users keep to maxUnconfirmed.
type rabbitChannel struct {
	// Set once by openRabbitChannel.
	amqp *amqp.Channel
	// returns can buffer every unconfirmed message. The library drops a return that it cannot
	// hand over, and the ack that follows would then look like a delivery.
	returns <-chan amqp.Return
	// closeReason blocks until the channel is closed. It returns nil if decree closed it.
	closeReason func() *amqp.Error

	users int // guarded by rabbitSession.mu

	mu sync.Mutex
	// returned has the ID of each unconfirmed message, and whether it was returned. Guarded by mu.
	returned map[string]bool
}

func openRabbitChannel(conn *amqp.Connection) (*rabbitChannel, error) {
	channel, err := conn.Channel()
	if err == nil {
		err = channel.Confirm(false)
	}
	if err != nil {
		return nil, fmt.Errorf("open a channel with publisher confirms: %w", err)
	}
	closed := channel.NotifyClose(make(chan *amqp.Error, 1))
	return &rabbitChannel{
		amqp:        channel,
		returns:     channel.NotifyReturn(make(chan amqp.Return, maxUnconfirmed)),
		closeReason: sync.OnceValue(func() *amqp.Error { return <-closed }),
		returned:    map[string]bool{},
	}, nil
}

// publish blocks until the message is confirmed or the channel is closed. It returns nil only for
// an ack without a return: RabbitMQ also acks a message that it could not route, and returns it
// first only if it is mandatory.
func (c *rabbitChannel) publish(exchange, routingKey string, mandatory bool, m amqp.Publishing) error {
	// A return has no delivery tag, so it could not be matched to one of two copies.
	if !c.track(m.MessageId) {
		return &participants.Undeliverable{Err: errors.New("an earlier copy of the message is still waiting for its confirm")}
	}
	const immediate = false
	confirm, err := c.amqp.PublishWithDeferredConfirm(exchange, routingKey, mandatory, immediate, m)
	acked := err == nil && confirm.Wait()
	switch returned := c.untrack(m.MessageId); {
	case returned:
		advice := fmt.Sprintf("declare the queue %q", routingKey)
		if exchange != "" {
			advice = fmt.Sprintf("bind one to the exchange %q with this routing key", exchange)
		}
		return &participants.Undeliverable{Err: fmt.Errorf("%w: %s", errUnroutable, advice)}
	case acked:
		return nil
	case c.amqp.IsClosed(): // The library reports a closed channel as a nack.
		return explainClose(c.closeReason())
	case err != nil:
		return err
	default:
		return &participants.Undeliverable{Err: errors.New("a queue rejected the message: it may be full or unavailable")}
	}
}

// explainClose returns the error for the unconfirmed messages of a closed channel.
func explainClose(reason *amqp.Error) error {
	switch {
	case reason == nil:
		return errConnectionLost
	case reason.Code == amqp.AccessRefused || reason.Code == amqp.PreconditionFailed || reason.Code == amqp.ContentTooLarge:
		return &participants.Undeliverable{Err: fmt.Errorf("RabbitMQ rejected the message: %s", reason.Reason)}
	case reason.Code == amqp.NotFound: // The exchange is missing, which affects every message.
		return fmt.Errorf("RabbitMQ closed the channel: %s", reason.Reason)
	default:
		return fmt.Errorf("%w: %w", errConnectionLost, reason)
	}
}

// track starts to watch for the return of a message. It reports false if the ID is being watched.
func (c *rabbitChannel) track(id string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if _, found := c.returned[id]; found {
		return false
	}
	c.returned[id] = false
	return true
}

// untrack reports whether a confirmed message was returned. The library queues a return before it
// reads the confirm, so the return cannot still be on its way.
func (c *rabbitChannel) untrack(id string) (returned bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for len(c.returns) > 0 {
		c.returned[(<-c.returns).MessageId] = true
	}
	returned = c.returned[id]
	delete(c.returned, id)
	return returned
}
