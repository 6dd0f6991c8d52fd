package messages

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/proxy"
	"github.com/decree-tx/decree/transport/client"
)

// submitters is the number of concurrent transactions that build a backlog, which is not timed.
const submitters = 200

// load is a number of messages, spread evenly over keys.
type load struct {
	messages, keys int
	body           json.RawMessage
}

// filler is the text of the benchmark's messages, which have 256 bytes with their quotes.
var filler = strings.Repeat("x", 254)

// BenchmarkDrain compares the rate at which decree drains a backlog with that of the broker's client
// library. All of them reach the broker through the same proxy. It reports messages per second:
//
//   - decree/s is timed from the first request for the destination after an outage until the
//     leader has no unfinished transactions, so it includes replicating the acknowledgements.
//     pause-s is the time before that request, in which decree waits for its next retry.
//   - pipelined/s is one connected client that has up to window unacknowledged messages.
//   - per-key/s is one connected client that waits for the acknowledgement of a key's message before
//     it publishes the key's next one.
func BenchmarkDrain(b *testing.B) {
	body := json.RawMessage(strconv.Quote(filler))
	for _, driver := range drivers {
		b.Run(driver.name, func(b *testing.B) {
			network := proxy.New(b)
			broker := driver.start(b, network.Route)
			c := startCluster(b, driver.name, broker)
			for _, scenario := range []struct {
				name      string
				load      load
				roundTrip time.Duration
			}{
				{"100-keys", load{10_000, 100, body}, 0},
				{"10000-keys", load{10_000, 10_000, body}, 0},
				{"1-key-20ms", load{300, 1, body}, 20 * time.Millisecond},
			} {
				b.Run(scenario.name, func(b *testing.B) {
					network.SetDelay(scenario.roundTrip)
					l := scenario.load
					var pause, decree, pipelined, perKey time.Duration
					for b.Loop() {
						paused, drained := l.drain(cluster{c.Cluster, b}, network)
						pause, decree = pause+paused, decree+drained
						publish := broker.connect()
						must(b, publish(rand.Text(), "warm-up", body)())
						pipelined += l.pipeline(b, publish)
						perKey += l.publishPerKey(b, publish)
					}
					total := float64(b.N * l.messages)
					b.ReportMetric(0, "ns/op")
					b.ReportMetric(pause.Seconds()/float64(b.N), "pause-s")
					b.ReportMetric(total/decree.Seconds(), "decree/s")
					b.ReportMetric(total/pipelined.Seconds(), "pipelined/s")
					b.ReportMetric(total/perKey.Seconds(), "per-key/s")
				})
			}
		})
	}
}

// each calls f for every message, from the given number of goroutines. If that is the number of
// keys, each goroutine has one key.
func (l load) each(t testing.TB, goroutines int, f func(i int, key string) error) {
	var running sync.WaitGroup
	errs := make([]error, goroutines)
	for g := range goroutines {
		running.Go(func() {
			for i := g; i < l.messages && errs[g] == nil; i += goroutines {
				errs[g] = f(i, strconv.Itoa(i%l.keys))
			}
		})
	}
	running.Wait()
	must(t, errors.Join(errs...))
}

func (l load) drain(c cluster, network *proxy.Network) (pause, draining time.Duration) {
	ctx, cancel := context.WithTimeout(c.t.Context(), poll.Timeout)
	defer cancel()
	network.SetRefusing(true)
	network.Cut()
	l.each(c.t, submitters, func(_ int, key string) error {
		message := client.JSON(destination, map[string]any{"destination": destination, "key": key, "body": l.body})
		result, err := c.Client.Submit(ctx, client.Transaction{Branches: []client.Branch{message}, Wait: client.WaitDecision})
		if err != nil {
			return err
		}
		return result.Err()
	})
	if backlog := c.awaitBacklog(l.messages); backlog != l.messages {
		c.t.Fatalf("the backlog is %d, want %d", backlog, l.messages)
	}
	var resumed atomic.Pointer[time.Time]
	network.SetFilter(func(_ context.Context, c proxy.Chunk) proxy.Action {
		if resumed.Load() == nil && concernsDestination(c.Data) {
			resumed.CompareAndSwap(nil, new(time.Now()))
		}
		return proxy.Forward
	})
	restored := time.Now()
	network.SetRefusing(false)
	c.awaitBacklog(0)
	return resumed.Load().Sub(restored), time.Since(*resumed.Load())
}

// concernsDestination reports whether data names the destination or contains a benchmark's message.
// Kafka's produce requests identify a topic only by its ID.
func concernsDestination(data []byte) bool {
	return bytes.Contains(data, []byte(destination)) || bytes.Contains(data, []byte(filler))
}

func (l load) pipeline(t testing.TB, publish publisher) time.Duration {
	run, start := rand.Text(), time.Now()
	waits := make([]func() error, l.messages)
	for i := range l.messages + window {
		if i >= window {
			must(t, waits[i-window]())
		}
		if i < l.messages {
			waits[i] = publish(run+strconv.Itoa(i), strconv.Itoa(i%l.keys), l.body)
		}
	}
	return time.Since(start)
}

func (l load) publishPerKey(t testing.TB, publish publisher) time.Duration {
	run, start := rand.Text(), time.Now()
	l.each(t, min(l.keys, window), func(i int, key string) error { return publish(run+strconv.Itoa(i), key, l.body)() })
	return time.Since(start)
}
