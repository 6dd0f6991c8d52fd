package providertest

import (
	"bytes"
	"encoding/json"
	"maps"
	"math/rand/v2"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"
)

// wire is a response as the client receives it.
type wire struct {
	status int
	header http.Header
	raw    []byte

	parsed bool
	json   any // nil if raw is not JSON
}

func (w *wire) at(path ...any) any {
	if !w.parsed {
		w.parsed = true
		if json.Unmarshal(w.raw, &w.json) != nil {
			w.json = nil
		}
	}
	return at(w.json, path...)
}

func (w *wire) text(path ...any) string {
	s, _ := w.at(path...).(string)
	return s
}

// has reports whether the body has a field, even one that is null.
func (w *wire) has(name string) bool {
	o, _ := w.at().(object)
	_, ok := o[name]
	return ok
}

// meaning is what a registration and the defaults in docs/reference/service-driver.md say about a response.
type meaning string

const (
	meansNothing  meaning = "nothing"
	meansDone     meaning = "done"
	meansPromised meaning = "accepted"        // a successful 202 to a prepare, which takes effect within settles_within
	meansRefused  meaning = "refused"         // no attempt has taken effect, and none will
	meansIgnored  meaning = "not carried out" // says nothing about other attempts
)

// rulesApply is false for the statuses that a gateway can send without looking at the request.
func (w *wire) rulesApply() bool {
	return !slices.Contains([]int{401, 407, 408, 425, 429, 502, 503, 504}, w.status)
}

func (w *wire) notCarriedOut() bool {
	s := w.status
	return s >= 400 && s <= 407 || s >= 410 && s <= 417 || slices.Contains([]int{301, 307, 308, 421, 422, 423, 425, 426, 428, 429, 431, 451}, s)
}

// judge returns the meaning of a response to a prepare or lookup, given whether it matches the registration's
// conditions for a rejection and for a success.
func (w *wire) judge(no, ok bool) meaning {
	switch {
	case no && w.rulesApply():
		return meansRefused
	case ok && w.status == http.StatusAccepted:
		return meansPromised
	case ok && w.status < 300:
		return meansDone
	case w.notCarriedOut():
		return meansIgnored
	}
	return meansNothing
}

// judgeDelivery does the same for a commit or abort. The rules that report damage need no restating, because
// the audit accepts a flagged order whatever has happened to it.
func (w *wire) judgeDelivery(gone, ok bool) meaning {
	if gone && w.rulesApply() || ok && w.status < 300 {
		return meansDone
	}
	return w.judge(false, false)
}

// timing is when a request takes effect.
type timing string

const (
	never   timing = "never"
	atOnce  timing = "at once"
	delayed timing = "later" // Other requests, including its undo, can overtake it.
)

// chaos is the state behind a provider's arbitrary responses. It is guarded by provider.mu.
type chaos struct {
	rng      *rand.Rand
	maxDelay time.Duration
	bodies   [][]byte // of earlier responses, with anyTx for the transaction's ID
	tally    map[string]int
}

const anyTx = "<txid>"

// answerArbitrarily draws when the request takes effect and, independently, a response. It draws the response again
// only if the registration gives it a meaning that would be false. The caller holds mu.
func (p *provider) answerArbitrarily(route route, r *request) response {
	c := p.chaos
	when := pick(c.rng, never, atOnce, delayed)
	var truth *wire
	switch when {
	case atOnce:
		truth = p.once(route, r, noFault).onWire()
		c.remember(truth, r.txid)
	case delayed:
		r.ParseForm() // The body is closed when the handler returns.
		time.AfterFunc(between(c.rng, 0, c.maxDelay), func() {
			p.mu.Lock()
			defer p.mu.Unlock()
			c.remember(p.once(route, r, noFault).onWire(), r.txid)
		})
	}
	for {
		w, kind := c.drawResponse(r.txid, truth)
		m := p.means(route.op, r, w)
		if !p.isTrue(route.op, r, w, m, when, truth) {
			continue
		}
		out := response{status: w.status, wire: w}
		if route.op == prepare && r.Method != http.MethodGet {
			if m == meansRefused {
				p.refusals[r.txid] = out
			}
			if p.idIn(prepare, w) != nil {
				p.named[paymentID(r.txid)] = true
			}
		}
		c.tally["arbitrary body: "+kind]++
		c.tally["arbitrary "+strconv.Itoa(w.status/100)+"xx, effect "+string(when)]++
		return out
	}
}

func (p *provider) idIn(op operation, w *wire) any {
	if p.idAt[op] == nil || w.status >= 300 {
		return nil
	}
	if id := w.at(p.idAt[op]...); id != "" {
		return id
	}
	return nil
}

// isTrue reports whether everything that a response means is so. truth is the response that the API itself has
// given, or nil if it has not seen the request.
func (p *provider) isTrue(op operation, r *request, w *wire, m meaning, when timing, truth *wire) bool {
	actual, reads := meansNothing, r.Method == http.MethodGet
	if truth != nil {
		actual = p.means(op, r, truth)
	}
	// An ID in a 2xx names this branch's payment. In the response to a read, it also says that it was found.
	if id := p.idIn(op, w); id != nil && m != meansRefused {
		if id != paymentID(r.txid) || reads && (truth == nil || actual == meansRefused || p.idIn(op, truth) != id) {
			return false
		}
	}
	switch {
	case m == meansDone:
		return actual == meansDone
	case m == meansPromised:
		return actual == meansDone || actual == meansPromised
	case m == meansRefused && reads:
		return actual == meansRefused
	case m == meansRefused:
		return len(p.byTx[r.txid]) == 0 && !p.promised[r.txid]
	case m == meansIgnored:
		return when == never || reads
	}
	return true
}

func (c *chaos) remember(w *wire, txid string) {
	const kept = 200
	body := bytes.ReplaceAll(w.raw, []byte(txid), []byte(anyTx))
	if len(c.bodies) < kept {
		c.bodies = append(c.bodies, body)
	} else {
		c.bodies[c.rng.IntN(kept)] = body
	}
}

var bodyKinds = []string{"empty", "not JSON", "truncated", "oversized", "fragment", "another response", "random JSON"}

// drawResponse draws any status, headers and body. Common statuses are more likely than the others.
func (c *chaos) drawResponse(txid string, truth *wire) (w *wire, kind string) {
	w = &wire{header: http.Header{}, status: pick(c.rng,
		200+c.rng.IntN(400), 200+c.rng.IntN(400), 400+c.rng.IntN(32), 200, pick(c.rng, 201, 202, 202, 204),
		pick(c.rng, 302, 303, 307, 400, 402, 404, 408, 409, 422, 424, 429, 499, 500, 502, 503, 504))}
	for _, h := range [][]string{
		{"Content-Type", "application/json", "text/html"}, {"Retry-After", "0", "1", "soon"}, {"Location", "/elsewhere"},
		{"Idempotent-Replayed", "true", "false"}, {"Stripe-Should-Retry", "true", "false"}, {"Transient-Error", "true", "false"},
		{"Connection", "close"},
	} {
		if c.rng.IntN(6) == 0 {
			w.header.Set(h[0], pick(c.rng, h[1:]...))
		}
	}
	other := bytes.ReplaceAll(pick(c.rng, c.bodies...), []byte(anyTx), []byte(txid))
	if truth != nil && c.rng.IntN(2) == 0 {
		other = truth.raw
	}
	kind = pick(c.rng, bodyKinds...)
	if w.status == http.StatusNoContent || w.status == http.StatusNotModified {
		kind = "empty" // HTTP allows no other.
	}
	switch kind {
	case "not JSON":
		w.raw = []byte(pick(c.rng, "<html><h1>Please wait</h1></html>", "OK", "\x00\xff\xfe", "{status: succeeded}"))
	case "truncated":
		w.raw = other[:c.rng.IntN(max(len(other), 1))]
		if c.rng.IntN(2) == 0 { // The connection ends before the body does.
			w.header.Set("Content-Length", strconv.Itoa(len(other)+1))
		}
	case "oversized":
		w.raw = slices.Concat(other, padding)
		w.parsed, w.json = true, (&wire{raw: other}).at()
	case "fragment":
		w.raw = encode(c.fragment((&wire{raw: other}).at()))
	case "another response":
		w.raw = other
	case "random JSON":
		w.raw = encode(c.randomJSON(3))
	}
	return w, kind
}

// padding makes a body larger than the driver reads.
var padding = bytes.Repeat([]byte(" "), 257<<10)

// fragment drops, empties or replaces some of the fields in a value.
func (c *chaos) fragment(v any) any {
	switch v := v.(type) {
	case object:
		kept := object{}
		for _, name := range slices.Sorted(maps.Keys(v)) {
			switch n := c.rng.IntN(8); {
			case n == 0:
				kept[name] = c.randomJSON(1)
			case n == 1:
				kept[name] = pick[any](c.rng, nil, "")
			case n > 2:
				kept[name] = c.fragment(v[name])
			}
		}
		return kept
	case []any:
		kept := []any{}
		for _, item := range v {
			kept = append(kept, c.fragment(item))
		}
		return kept
	}
	return v
}

var (
	someFields = strings.Fields("id status state error errors code message data details issue payment resultCode errorType amount")
	someWords  = strings.Fields("ok processing pending succeeded canceled requires_capture Authorised Refused received COMPLETED THROTTLED validation")
)

func (c *chaos) randomJSON(depth int) any {
	switch n := c.rng.IntN(6); {
	case depth > 0 && n < 3:
		o := object{}
		for range c.rng.IntN(4) {
			o[pick(c.rng, someFields...)] = c.randomJSON(depth - 1)
		}
		return o
	case depth > 0 && n == 3:
		return []any{c.randomJSON(depth - 1)}
	}
	return pick[any](c.rng, nil, true, 0, -1.5, "", pick(c.rng, someWords...), pick(c.rng, someWords...))
}

func pick[T any](rng *rand.Rand, from ...T) T { return from[rng.IntN(len(from))] }
