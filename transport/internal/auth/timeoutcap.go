package auth

import (
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/certs"
	"github.com/decree-tx/decree/transport/internal/apireq"
)

// capTimeout shortens a request's timeout to the caller's max-timeout. A refusal would break the
// libraries' defaults, and the retry of a key from before the cap. The timeout is always written
// into the request, so that the cap holds whatever release and defaults the leader has.
func (g *Guard) capTimeout(who certs.Identity, request any) {
	most, capped := g.cfg.Access.MaxTimeout(who)
	if !capped {
		return
	}
	shorten := func(asked *durationpb.Duration, byDefault time.Duration) *durationpb.Duration {
		switch {
		case asked == nil:
			return durationpb.New(min(byDefault, most))
		case asked.IsValid() && asked.AsDuration() > most:
			return durationpb.New(most)
		}
		return asked
	}
	switch r := request.(type) {
	case *decreev1.SubmitRequest:
		r.Timeout = shorten(r.GetTimeout(), g.cfg.SubmitTimeout)
	case *decreev1.ReadRequest:
		r.Timeout = shorten(r.GetTimeout(), g.cfg.SubmitTimeout)
	case *decreev1.ExportRequest:
		r.Timeout = shorten(r.GetTimeout(), g.cfg.ExportTimeout)
	case *decreev1.BeginRequest:
		r.Timeout = shorten(r.GetTimeout(), g.cfg.BeginTimeout)
	case apireq.Continuing:
		if r.GetBegin() != nil {
			g.capTimeout(who, r.GetBegin())
		}
	}
}
