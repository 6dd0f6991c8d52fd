package sqldriver

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/decree-tx/decree/participants"
)

func TestLaterMemberWaitsInATransactionOfItsOwn(t *testing.T) {
	members := []participants.Branch{{Number: 1}, {Number: 2}, {Number: 3}}
	for _, c := range []struct {
		name    string
		answers []int // for each transaction, the index of its blocked member, or -1
		want    string
		blocked []int
	}{
		{"the first member has waited already", []int{0}, "[1+3:50ms]", []int{0}},
		{"the lock is released", []int{2, -1, -1}, "[1+3:50ms 3+1:50ms 1+3:30ms]", nil},
		{"the lock is kept", []int{1, 0}, "[1+3:50ms 2+1:50ms]", []int{1}},
		{"others keep taking locks", []int{2, -1, 1, -1}, "[1+3:50ms 3+1:50ms 1+3:30ms 2+1:10ms]", []int{1}},
	} {
		synctest.Test(t, func(t *testing.T) {
			var calls []string
			var decided []participants.Pass
			run := func(b participants.Branch, some []participants.Branch, decide func(participants.Pass) bool) (pass participants.Pass, _ error) {
				answer := c.answers[len(calls)]
				calls = append(calls, fmt.Sprintf("%d+%d:%s", some[0].Number, len(some), b.LockTimeout))
				time.Sleep(20 * time.Millisecond)
				if answer >= 0 {
					pass.Blocked = []int{answer}
				} else if decide(pass) != (len(some) == len(members)) {
					t.Errorf("%s: only the whole pass may be prepared", c.name)
				}
				return pass, nil
			}
			batch := participants.Branch{LockTimeout: 50 * time.Millisecond}
			err := RunBatch(batch, members, time.Second, func(pass participants.Pass) bool {
				decided = append(decided, pass)
				return pass.Clean()
			}, run)
			if err != nil || fmt.Sprint(calls) != c.want || len(decided) != 1 || !slices.Equal(decided[0].Blocked, c.blocked) {
				t.Errorf("%s: got the transactions %v, the decisions %v and the error %v; want %s and one in which %v is blocked", c.name, calls, decided, err, c.want, c.blocked)
			}
		})
	}
}
