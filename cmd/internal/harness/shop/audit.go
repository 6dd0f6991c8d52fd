package main

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"

	_ "github.com/go-sql-driver/mysql" // MariaDB and MySQL
	_ "github.com/jackc/pgx/v5/stdlib" // PostgreSQL
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
)

// orderCounts counts how often each order appears in a participant's records.
type orderCounts struct {
	name string
	has  map[string]int
}

// audit compares the records of all four participants with the clients' responses, order by order.
func (s *shop) audit(ctx context.Context) error {
	orders, err := read(ctx, "pgx", s.postgres.DSN("shop"), "SELECT number FROM orders")
	if err != nil {
		return err
	}
	taken, err := read(ctx, "mysql", s.stock.DSN("shop"), "SELECT number FROM taken")
	if err != nil {
		return err
	}
	payments, err := s.paid(ctx)
	if err != nil {
		return err
	}
	parcels, err := s.messages(ctx)
	if err != nil {
		return err
	}
	committed, wrong := 0, []error{}
	for number, reported := range s.reported {
		want := 0
		if strings.HasPrefix(reported, "committed ") {
			want = 1
			committed++
		}
		for _, b := range []orderCounts{{"orders", orders}, {"stock", taken}, {"payments captured", payments["captured"]}} {
			if b.has[number] != want {
				wrong = append(wrong, fmt.Errorf("%s was reported as %q, but appears %d times in %s", number, reported, b.has[number], b.name))
			}
		}
		if n := payments["open"][number]; n != 0 {
			wrong = append(wrong, fmt.Errorf("%s has %d payments that were left open", number, n))
		}
		if n := payments["captured"][number] + payments["voided"][number]; n > 1 {
			wrong = append(wrong, fmt.Errorf("%s authorized the card %d times, although the payment is prepared last", number, n))
		}
		if n := parcels[number]; (n > 0) != (want > 0) {
			wrong = append(wrong, fmt.Errorf("%s was reported as %q, but the warehouse received it %d times", number, reported, n))
		}
	}
	if committed == 0 {
		wrong = append(wrong, errors.New("no order committed"))
	}
	if len(s.reported) != s.orders {
		wrong = append(wrong, fmt.Errorf("%d of %d orders were answered", len(s.reported), s.orders))
	}
	if len(wrong) > 0 {
		return fmt.Errorf("the books do not agree:\n%w", errors.Join(wrong...))
	}
	s.out.Say("%d orders committed, %d refused. The books agree: each committed order was recorded, taken from stock, paid once and sent to the warehouse", committed, s.orders-committed)
	return nil
}

// read counts the occurrences of each order number in a query's result.
func read(ctx context.Context, driver, dsn, query string) (map[string]int, error) {
	db, err := sql.Open(driver, dsn)
	if err != nil {
		return nil, err
	}
	defer db.Close()
	rows, err := db.QueryContext(ctx, query)
	if err != nil {
		return nil, err
	}
	defer rows.Close()
	has := map[string]int{}
	for rows.Next() {
		var number string
		if err := rows.Scan(&number); err != nil {
			return nil, err
		}
		has[number]++
	}
	return has, rows.Err()
}

// paid returns the provider's payment counts by state and order.
func (s *shop) paid(ctx context.Context) (map[string]map[string]int, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+s.payments, nil)
	if err != nil {
		return nil, err
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	var rows [][2]string
	if err := json.NewDecoder(response.Body).Decode(&rows); err != nil {
		return nil, err
	}
	has := map[string]map[string]int{"open": {}, "captured": {}, "voided": {}}
	for _, row := range rows {
		has[row[1]][row[0]]++
	}
	return has, nil
}

// stream is where the warehouse reads.
var stream = jetstream.StreamConfig{Name: "orders", Subjects: []string{"orders.>"}}

// openStream makes the stream, as soon as the broker answers.
func (s *shop) openStream(ctx context.Context) error {
	return localcluster.Await(ctx, "NATS to answer", func(ctx context.Context) (bool, error) {
		err := s.withBroker(func(js jetstream.JetStream) error {
			_, err := js.CreateOrUpdateStream(ctx, stream)
			return err
		})
		return err == nil, nil
	})
}

func (s *shop) withBroker(use func(jetstream.JetStream) error) error {
	conn, err := nats.Connect("nats://" + s.warehouse)
	if err != nil {
		return err
	}
	defer conn.Close()
	js, err := jetstream.New(conn)
	if err != nil {
		return err
	}
	return use(js)
}

// messages counts the warehouse's messages for each order.
func (s *shop) messages(ctx context.Context) (map[string]int, error) {
	has := map[string]int{}
	return has, s.withBroker(func(js jetstream.JetStream) error {
		orders, err := js.Stream(ctx, stream.Name)
		if err != nil {
			return err
		}
		for n := uint64(1); n <= orders.CachedInfo().State.LastSeq; n++ {
			message, err := orders.GetMsg(ctx, n)
			if err != nil {
				return err
			}
			var parcel struct{ Number string }
			if err := json.Unmarshal(message.Data, &parcel); err != nil {
				return err
			}
			has[parcel.Number]++
		}
		return nil
	})
}
