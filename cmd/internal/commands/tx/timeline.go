package tx

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/transport"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

// timelineOf fetches a transaction's timeline. If timelines are not available to the caller, it
// fetches only the transaction.
func timelineOf(ctx context.Context, c *client.Client, txid string) (*decreev1.GetTimelineResponse, error) {
	response, err := c.LiveTimeline(ctx, txid)
	if !errors.Is(err, client.ErrDenied) {
		return response, err
	}
	t, err := c.Get(ctx, txid)
	return &decreev1.GetTimelineResponse{Transaction: t}, err
}

// timelineJSON encodes a Transaction together with the recordings of its timeline.
func timelineJSON(response *decreev1.GetTimelineResponse) (json.RawMessage, error) {
	whole, err := transport.WriteJSON(response.GetTransaction())
	recordings := []json.RawMessage{}
	for _, r := range response.GetRecordings() {
		one, failure := transport.WriteJSON(r)
		recordings, err = append(recordings, one), errors.Join(err, failure)
	}
	rest, failure := json.Marshal(struct {
		Recordings []json.RawMessage `json:"recordings"`
		Members    []string          `json:"members,omitempty"`
		Partial    bool              `json:"members_partial,omitempty"`
	}{recordings, response.GetMembers(), response.GetMembersPartial()})
	if err := errors.Join(err, failure); err != nil {
		return nil, err
	}
	return slices.Concat(bytes.TrimSuffix(whole, []byte("}\n")), []byte(","), rest[1:]), nil
}

// event is a past or scheduled event in a transaction.
type event struct {
	at   time.Time
	who  string
	what string
	bad  bool
}

// span is an interval spent waiting for the log or a participant.
type span struct {
	from, to time.Time
	kind     spanKind
	open     bool // it has not ended
}

type spanKind int

const (
	logging spanKind = iota
	preparing
	delivering
)

// timelineRow is one row of the chart, for the log or for a branch.
type timelineRow struct {
	name   string
	spans  []span
	failed []time.Time
}

// timeline holds a transaction's events and chart rows.
type timeline struct {
	events []event
	rows   []timelineRow
}

// newTimeline sorts events by time.
func newTimeline(response *decreev1.GetTimelineResponse) timeline {
	t := response.GetTransaction()
	log := timelineRow{name: "log"}
	var s timeline
	for _, r := range response.GetRecordings() {
		s.leadership(r)
		log.add(logging, r.GetStaging(), r.GetStaged(), r.GetAsOf())
		log.add(logging, r.GetDeciding(), r.GetDecided(), r.GetAsOf())
	}
	s.logEntries(t)
	s.rows = append(s.rows, log)
	for _, b := range t.GetBranches() {
		l := timelineRow{name: branchName(b)}
		for _, r := range response.GetRecordings() {
			for _, rb := range r.GetBranches() {
				if rb.GetNumber() == b.GetNumber() {
					s.branch(l.name, rb, b)
					l.recorded(rb, r.GetAsOf())
				}
			}
		}
		s.rows = append(s.rows, l)
	}
	slices.SortStableFunc(s.events, func(a, b event) int { return a.at.Compare(b.at) })
	return s
}

func branchName(b *decreev1.Branch) string {
	return cli.Escape(fmt.Sprintf("%d %s", b.GetNumber(), b.GetParticipant()))
}

func (s *timeline) add(at *timestamppb.Timestamp, bad bool, who, format string, args ...any) {
	if at != nil {
		s.events = append(s.events, event{at.AsTime(), who, fmt.Sprintf(format, args...), bad})
	}
}

// logEntries adds the events that the replicated log records.
func (s *timeline) logEntries(t *decreev1.Transaction) {
	entry := func(stamp *decreev1.Stamp, what string) {
		if stamp.GetIndex() > 0 {
			s.add(stamp.GetTime(), false, "log", "%s (entry %d, epoch %d)", what, stamp.GetIndex(), stamp.GetEpoch())
		}
	}
	decision := "decided: commit"
	if t.GetReason().GetCode() != decreev1.AbortCode_ABORT_CODE_UNSPECIFIED {
		decision = "decided: abort, " + reasonText(t.GetReason())
	}
	entry(t.GetStaged(), "staged")
	entry(t.GetDecided(), decision)
	entry(t.GetFinished(), "finished")
}

func (s *timeline) leadership(r *decreev1.Recording) {
	what := "started coordinating"
	if r.GetTakenOver() {
		what = "took over from an earlier leader"
	}
	s.add(r.GetBegun(), false, r.GetNode(), "%s (epoch %d)", what, r.GetEpoch())
}

func (s *timeline) branch(who string, b *decreev1.RecordedBranch, logged *decreev1.Branch) {
	if logged.GetWaitsFor() == "" { // Otherwise the verdict has the current reason.
		s.add(b.GetHeldBack(), false, who, "prepared in order: waiting for another branch's vote")
	}
	s.add(b.GetPrepareSent(), false, who, "prepare sent%s", times(b.GetPrepares()))
	s.add(b.GetLockWait(), false, who, "waiting for a lock")
	vote := "voted " + cli.EnumName(b.GetVote())
	if b.GetVoteDetail() != "" {
		vote += ": " + b.GetVoteDetail()
	}
	s.add(b.GetVoted(), b.GetVote() == decreev1.Vote_VOTE_ABORT, who, "%s", vote)
	s.add(b.GetFirstAttempt(), false, who, "decision sent%s", times(b.GetAttempts()))
	for _, f := range b.GetFailed() {
		s.add(cmp.Or(f.GetFailed(), f.GetSent()), true, who, "delivery failed")
	}
	if b.GetLastError() != "" && b.GetAcknowledged() == nil {
		s.add(cmp.Or(b.GetLastAttempt(), b.GetFirstAttempt()), true, who, "last error: %s", b.GetLastError())
	}
	s.add(b.GetNextAttempt(), false, who, "next attempt scheduled")
	if logged.GetUnconfirmed() {
		s.add(b.GetAcknowledged(), false, who, "gone without an acknowledgement, and counted as committed")
		return
	}
	receipt := cli.EnumName(b.GetReceipt())
	if b.GetEvidence() != "" {
		receipt += ": " + b.GetEvidence()
	}
	s.add(b.GetAcknowledged(), b.GetReceipt() > decreev1.Receipt_RECEIPT_DONE, who, "acknowledged: %s", receipt)
}

// times returns a note with the number of attempts, or "" if there was only one.
func times(n uint32) string {
	if n < 2 {
		return ""
	}
	return fmt.Sprintf(" (first of %d attempts)", n)
}

// add appends a span. If to is nil, the span is still open and extends to asOf.
func (l *timelineRow) add(kind spanKind, from, to, asOf *timestamppb.Timestamp) {
	if from == nil {
		return
	}
	end := cmp.Or(to, asOf)
	if end == nil || end.AsTime().Before(from.AsTime()) {
		end = from
	}
	l.spans = append(l.spans, span{from.AsTime(), end.AsTime(), kind, to == nil})
}

func (l *timelineRow) recorded(b *decreev1.RecordedBranch, asOf *timestamppb.Timestamp) {
	l.add(preparing, b.GetPrepareSent(), b.GetVoted(), asOf)
	l.add(delivering, b.GetFirstAttempt(), b.GetAcknowledged(), asOf)
	for _, f := range b.GetFailed() {
		l.failed = append(l.failed, cmp.Or(f.GetFailed(), f.GetSent()).AsTime())
	}
}

// The width and symbols of the timeline chart.
const (
	pictureWidth = 60
	// The marks have different shades, so that they are distinguishable without colour.
	logMark, prepareMark, deliverMark = '▒', '░', '█'
	openMark, failedMark              = '›', '✗'
)

var marks = map[spanKind]rune{logging: logMark, preparing: prepareMark, delivering: deliverMark}

const legend = "▒ log  ░ prepare  █ delivery  ✗ failed attempt  › in progress"

// bounds returns the start and end of the timeline.
func (s timeline) bounds() (first, last time.Time) {
	moments := []time.Time{}
	for _, e := range s.events {
		moments = append(moments, e.at)
	}
	for _, l := range s.rows {
		for _, sp := range l.spans {
			moments = append(moments, sp.from, sp.to)
		}
	}
	if len(moments) == 0 {
		return time.Time{}, time.Time{}
	}
	return slices.MinFunc(moments, time.Time.Compare), slices.MaxFunc(moments, time.Time.Compare)
}

// picture draws all rows on a common time axis. It returns "" if no spans were recorded.
func (s timeline) picture() string {
	first, last := s.bounds()
	whole := last.Sub(first)
	recorded := slices.ContainsFunc(s.rows, func(l timelineRow) bool { return len(l.spans) > 0 })
	if whole <= 0 || !recorded {
		return ""
	}
	place := func(at time.Time) int {
		return min(pictureWidth-1, int(float64(at.Sub(first))/float64(whole)*pictureWidth))
	}
	names := 0
	for _, l := range s.rows {
		names = max(names, cli.DisplayWidth(l.name))
	}
	var b strings.Builder
	end := "+" + cli.FormatDuration(whole)
	fmt.Fprintf(&b, "%s  0%s%s\n", strings.Repeat(" ", names), strings.Repeat(" ", max(1, pictureWidth-1-len(end))), end)
	for _, l := range s.rows {
		fmt.Fprintf(&b, "%s%s  %s\n", l.name, strings.Repeat(" ", names-cli.DisplayWidth(l.name)), l.draw(place))
	}
	b.WriteString(strings.Repeat(" ", names) + "  " + legend + "\n")
	return b.String()
}

func (l timelineRow) draw(place func(time.Time) int) string {
	row := []rune(strings.Repeat("·", pictureWidth))
	for _, sp := range l.spans {
		for i := place(sp.from); i <= place(sp.to); i++ {
			row[i] = marks[sp.kind]
		}
		if sp.open {
			row[place(sp.to)] = openMark
		}
	}
	for _, at := range l.failed {
		row[place(at)] = failedMark
	}
	return string(row)
}

// showTimeline prints the chart, and lists each event with its offset from the first.
func showTimeline(env *cli.Env, response *decreev1.GetTimelineResponse) {
	s := newTimeline(response)
	if len(s.events) == 0 {
		return
	}
	if picture := s.picture(); picture != "" {
		env.Out.Linef("")
		env.Out.Print([]byte(picture))
	}
	first := s.events[0].at
	rows := [][]cli.Cell{{{Text: "AFTER", Colour: cli.Bold}, {Text: "WHO", Colour: cli.Bold}, {Text: "WHAT", Colour: cli.Bold}}}
	for _, e := range s.events {
		c := cli.Cell{Text: cli.Escape(e.what)}
		if e.bad {
			c.Colour = cli.Red
		}
		rows = append(rows, []cli.Cell{{Text: "+" + cli.FormatDuration(e.at.Sub(first))}, {Text: cli.Escape(e.who)}, c})
	}
	env.Out.Linef("")
	env.Out.Print(cli.RenderColumns(rows, env.Out.Coloured))
	switch {
	case response.GetNode() == "":
		env.Out.Linef("the timeline is unavailable: it requires the operator or reader role and a server version that records it")
	case len(response.GetRecordings()) == 0:
		env.Out.Linef("no leader has more details about this transaction")
	case !response.GetLeading() && response.GetNode() != "":
		env.Out.Linef("reported by %s, which is not the leader; the leader may have more details", response.GetNode())
	}
}
