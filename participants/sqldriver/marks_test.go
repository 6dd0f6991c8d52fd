package sqldriver

import "testing"

func TestNoMarkIsRestoredBeforeTheFirstFailover(t *testing.T) {
	withSite(t, func(s *site) {
		surveys := s.surveys
		s.await(func() { s.RestoreMark(s.t.Context(), s.old) })
		if s.surveys != surveys {
			s.t.Error("a mark that was never written caused a survey")
		}
		if s.want("old"); len(s.old.markRows) > 0 {
			s.t.Errorf("the primary has the marks %v", s.old.markRows)
		}
	})
}

// Without an instance, the recorded primary cannot be distinguished from a former one with the same ID.
func TestMarkIsNotRestoredOnAServerWhoseInstanceIsUnknown(t *testing.T) {
	withSite(t, func(s *site) {
		s.old.down, s.next.Instance = true, ""
		s.edit("next")
		s.want("next")
		if len(s.next.markRows) == 0 {
			s.t.Fatal("the failover left no mark")
		}
		clear(s.next.markRows)
		surveys := s.surveys
		s.await(func() { s.RestoreMark(s.t.Context(), s.next) })
		if s.surveys == surveys {
			s.t.Fatal("the missing mark caused no survey")
		}
		if len(s.next.markRows) > 0 {
			s.t.Errorf("the server has the marks %v", s.next.markRows)
		}
	})
}
