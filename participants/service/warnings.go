package service

import (
	"fmt"
	"strings"
	"time"
)

// warnings describes what is valid in a registration, but probably not what its author wants.
func (p *plan) warnings() (all []string) {
	switch {
	case p.WithoutKeys != "":
	case time.Duration(p.KeepsKeys) < shortKeys:
		all = append(all, fmt.Sprintf("the service forgets idempotency keys after %s: if it is unavailable for longer than that, a request whose response was lost is not repeated and needs an operator", formatDuration(p.KeepsKeys)))
	case p.Sign != "" && p.prepare == nil:
		all = append(all, fmt.Sprintf(`a webhook needs an operator if its receiver is down for longer than %s: to retry it indefinitely with the same webhook-id, replace keeps_keys with "without_keys": %q`, formatDuration(p.KeepsKeys), AtLeastOnce))
	}
	if strings.Contains(p.URL, "{{") {
		all = append(all, `url: placeholders are not replaced here: move that part to each endpoint's path, as in "post": "/{{token}}"`)
	}
	if p.prepare == nil || p.prepare.Get != "" {
		return all
	}
	for _, e := range []*endpoint{p.commit, p.abort, p.lookup} {
		// A commit or abort may need its own key in the body, but then something else must name the reservation.
		inURL := e != nil && (&endpoint{path: e.path, query: e.query}).uses("key")
		if e != nil && e.uses("key") && !e.uses("prepare_key") && !e.needsResult() && (inURL || !e.uses("payload") && !e.uses("txid")) {
			all = append(all, e.op+": {{key}} is this request's own idempotency key, so it does not name the reservation: use {{prepare_key}}")
		}
	}
	return all
}
