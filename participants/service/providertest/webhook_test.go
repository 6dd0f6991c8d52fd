package providertest

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

const signingKey = "0123456789abcdefghijklmn"

// webhook is a receiver that follows the Standard Webhooks specification. Each
// event that it processes appears in the ledger as a captured payment.
func webhook() api {
	return api{
		keepsKeys: 24 * time.Hour, key: keyInHeader("Webhook-Id"), authorized: validSignature,
		unauthorized: reply(401, nil), throttled: reply(429, nil).with("Retry-After", "2"),
		inProgress: reply(409, nil), keyReused: reply(400, nil), serverError: reply(500, nil),
		routes: map[string]route{
			"POST /webhooks": {commit, func(p *provider, r *request) response {
				if r.text("type") == "" || r.field("data") == nil {
					return reply(400, nil)
				}
				p.authorize(r).capture()
				return reply(204, nil)
			}},
		},
	}
}

func validSignature(_ *provider, r *request) bool {
	const tolerance = 5 * time.Minute
	timestamp := r.Header.Get("Webhook-Timestamp")
	seconds, err := strconv.ParseInt(timestamp, 10, 64)
	if err != nil || r.key == "" || time.Since(time.Unix(seconds, 0)).Abs() > tolerance {
		return false
	}
	mac := hmac.New(sha256.New, []byte(signingKey))
	fmt.Fprintf(mac, "%s.%s.%s", r.key, timestamp, r.raw)
	return slices.Contains(strings.Fields(r.Header.Get("Webhook-Signature")), "v1,"+base64.StdEncoding.EncodeToString(mac.Sum(nil)))
}

// TestWebhookSurvivesDaysOfDowntime takes the receiver down in a different way on each day. Raft's heartbeats make
// virtual days expensive, so the cluster runs for a minute of each day, with a failover, and is stopped for the rest.
func TestWebhookSurvivesDaysOfDowntime(t *testing.T) {
	tier.From(t, tier.CI)
	e := readExample(t, "webhook", urlOf("webhook"))
	synctest.Test(t, func(t *testing.T) {
		p := newProvider(webhook())
		w := newWorld(t, 1, 3, map[string]*provider{"webhook": p})
		w.register("webhook", "service", e.config)
		var id txn.TxID
		for day, outage := range []struct {
			name   string
			answer int // 0 for refused connections
			after  time.Duration
		}{
			{"504 after a timeout", http.StatusGatewayTimeout, time.Minute}, {"refused connections", 0, 0},
			{"502", http.StatusBadGateway, 0}, {"503", http.StatusServiceUnavailable, 0},
			{"500", http.StatusInternalServerError, 0}, {"404", http.StatusNotFound, 0},
		} {
			before := p.count(commit) + p.faultCount(refused)
			p.setGateway(outage.answer, outage.after)
			if outage.answer == 0 {
				p.goDown(time.Hour)
			}
			if day == 0 {
				r, err := w.submit("order-1", "webhook", encode(e.payload), stockAnswer{}, coordinator.WaitDecision)
				if err != nil {
					t.Fatal(err)
				}
				id = r.Transaction.ID
			} else {
				w.startAll()
			}
			time.Sleep(30 * time.Second)
			m, _ := w.leader()
			w.crash(m)
			w.start(m)
			time.Sleep(30 * time.Second)
			_, n := w.leader()
			tx, _ := n.Machine.Transaction(id)
			if attempts := p.count(commit) + p.faultCount(refused) - before; statusOf(tx) != "unfinished" || attempts < 2 {
				t.Fatalf("after %s, the transaction is %s and there were %d attempts", outage.name, statusOf(tx), attempts)
			}
			for _, m := range w.members {
				w.crash(m)
			}
			time.Sleep(24 * time.Hour)
		}
		p.setGateway(0, 0)
		w.startAll()
		w.settle(time.Minute)
		_, n := w.leader()
		tx, _ := n.Machine.Transaction(id)
		if got := p.ledger(id.String()); statusOf(tx) != "clean" || !slices.Equal(got, []state{captured}) {
			t.Errorf("the transaction is %s, and the receiver has processed %v", statusOf(tx), got)
		}
		p.mu.Lock()
		defer p.mu.Unlock()
		if len(p.gatewayKeys) != 1 || !p.gatewayKeys[p.byTx[id.String()][0].key] {
			t.Errorf("the attempts had the webhook IDs %v, want only that of the last one", p.gatewayKeys)
		}
	})
}

// setGateway makes a gateway answer every request with a status after a delay. Status 0 removes it.
func (p *provider) setGateway(status int, after time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.gatewayStatus, p.gatewayDelay = status, after
}

func (p *provider) faultCount(f fault) int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.faults[f]
}
