package orm

import (
	"strings"
	"testing"
)

// hosting returns the request of a service that writes to "orders" and then calls another service.
func hosting(id int64, more ...step) request {
	r := inBoth(append([]step{insert(orders, id), pause()}, more...)...)
	r.Databases = []string{orders}
	return r
}

// joining returns the request of the called service, which writes to "billing".
func joining(header string, id int64, more ...step) request {
	return request{Join: header, Databases: []string{billing}, Steps: append([]step{insert(billing, id)}, more...)}
}

// testJoins commits a transaction of two services for every pair of stacks. The other cases run
// with each stack once as the caller and once as the called service.
func testJoins(t *testing.T, w *world, programs []*program) {
	for _, host := range programs {
		for _, guest := range programs {
			if host == guest {
				continue
			}
			id := w.newID()
			guest.run(t, joining(host.runUntilPaused(t, hosting(id)).Paused, id), "joined")
			w.wantRows(t, id, false)
			host.resume()
			host.expect(t, "committed")
			w.wantRows(t, id, true)
		}
	}
	for i, host := range programs {
		guest := programs[(i+len(programs)/2)%len(programs)]
		if host == guest {
			continue // Only one stack is selected.
		}
		t.Run(host.String()+" calls "+guest.String(), func(t *testing.T) {
			failedJoins(t, w, host, guest)
			competingAttempts(t, w, host, guest)
		})
	}
}

func failedJoins(t *testing.T, w *world, host, guest *program) {
	// The called service fails, and the caller ignores that.
	id := w.newID()
	guest.run(t, joining(host.runUntilPaused(t, hosting(id)).Paused, id, raise()), "user_error")
	host.resume()
	host.expect(t, "aborted")
	w.wantRows(t, id, false)

	// The caller fails after the called service has prepared.
	id = w.newID()
	header := host.runUntilPaused(t, hosting(id, raise())).Paused
	guest.run(t, joining(header, id), "joined")
	// A service that knows only the txid cannot join.
	txid, _, _ := strings.Cut(header, ".")
	if got := guest.run(t, joining(txid+".not-the-right-secret", w.newID()), "rejected"); got.Ran {
		t.Error("the function ran although the secret was wrong")
	}
	host.resume()
	host.expect(t, "user_error")
	w.wantRows(t, id, false)

	// The same call arrives again after the abort. The branch's tombstone keeps it out.
	if got := guest.run(t, joining(header, id), "aborted"); got.Ran {
		t.Error("the function ran although the transaction had aborted")
	}
	w.wantRows(t, id, false)
}

// competingAttempts sends one key to two services at once. The second must wait for the first and
// return its value.
func competingAttempts(t *testing.T, w *world, first, second *program) {
	id := w.newID()
	r := withKey(id, order(id, pause()))
	r.Value = "from " + first.String()
	first.runUntilPaused(t, r)
	begin := second.tap.holdRequest("begin")
	second.send(withKey(id, order(id)))
	second.await(t, begin)
	// A second call of Begin shows that the first was refused and that the library keeps trying.
	retry := second.tap.holdRequest("begin")
	begin.open()
	second.await(t, retry)
	first.resume()
	first.expect(t, "committed")
	retry.open()
	if got := second.expect(t, "committed"); got.Ran || got.Value != r.Value {
		t.Errorf("the second attempt responded with %+v, want the first one's value", got)
	}
	w.wantRows(t, id, true)
}
