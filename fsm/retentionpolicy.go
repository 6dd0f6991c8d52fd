package fsm

import (
	"cmp"
	"fmt"
	"time"

	"github.com/decree-tx/decree/fsm/fsmpb"
)

// Retention holds the settings that decide when a cluster forgets finished transactions.
type Retention struct {
	Period      time.Duration // how long a finished transaction and its idempotency key are kept
	MaxRetained int           // how many transactions may finish before the horizon advances early
}

// Max returns the higher value of each setting.
func (r Retention) Max(other Retention) Retention {
	return Retention{Period: max(r.Period, other.Period), MaxRetained: max(r.MaxRetained, other.MaxRetained)}
}

// SetRetention records the highest settings among the members, so that a later leader knows them while a member
// is down. Both must be positive. The command deletes nothing; [Collect] does.
type SetRetention struct {
	Retention Retention
}

// Retention returns the value of the last [SetRetention]. Before the first, MaxRetained is zero,
// and Period is the time that the history covers now, which is the result of the earlier leaders' settings.
func (m *Machine) Retention() Retention {
	m.mu.RLock()
	defer m.mu.RUnlock()
	s := m.state
	if s.policy != (Retention{}) {
		return s.policy
	}
	since := s.cluster.Forgotten
	if since <= 1 { // RaiseLevel sets 1 if there is no horizon yet.
		since = cmp.Or(s.cluster.Horizon, s.cluster.Now)
	}
	r := Retention{Period: s.cluster.Now.Sub(since)}
	for _, gap := range s.stored.gaps {
		r.Period -= max(0, gap.last.Sub(max(gap.first, since)))
	}
	return r
}

func (r Retention) proto() *fsmpb.Retention {
	if r == (Retention{}) {
		return nil
	}
	return &fsmpb.Retention{Period: int64(r.Period), MaxRetained: int64(r.MaxRetained)}
}

func setRetentionFromProto(pb *fsmpb.Retention) (SetRetention, error) {
	r := Retention{Period: time.Duration(pb.Period), MaxRetained: int(pb.MaxRetained)}
	if pb.Period <= 0 || pb.MaxRetained <= 0 {
		return SetRetention{}, fmt.Errorf("retention %s and max retained %d must be positive", r.Period, pb.MaxRetained)
	}
	return SetRetention{Retention: r}, nil
}

func (s *state) restoreRetention(pb *fsmpb.Retention) error {
	if pb == nil {
		return nil
	}
	c, err := setRetentionFromProto(pb)
	s.policy = c.Retention
	return cmp.Or(known(pb), err)
}
