package fsm

import (
	"errors"
	"fmt"
	"math"
	"reflect"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"pgregory.net/rapid"

	"github.com/decree-tx/decree/fsm/fsmpb"
	"github.com/decree-tx/decree/fsm/group"
	"github.com/decree-tx/decree/fsm/txn"
)

var (
	someID     = idAt(beginning, 1)
	someHeader = txn.Header{Epoch: 3, Time: beginning, Horizon: beginning - 1}
)

// everyCommand has each kind of command with each field set.
func everyCommand() []Command {
	external := txn.NewBranch("warehouse", nil)
	external.External = true
	joined := external
	joined.Joined = true
	journaled := txn.NewBranch("payments", nil)
	journaled.Journaled = true
	traced := txn.NewBranch("events", []byte("{}"))
	traced.Mode, traced.Trace = txn.Deferred, "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01 shop=a"
	appendable := traced
	appendable.Appendable = true
	return []Command{
		txn.Stage{ID: someID, Branches: []txn.Branch{txn.NewBranch("bank", []byte("-10")), txn.NewBranch("shop", nil)}, Timeout: time.Minute},
		txn.Stage{ID: someID, Interactive: true, Timeout: MaxTimeout},
		txn.Stage{ID: someID, Interactive: true, Timeout: time.Minute, Owner: txn.OwnerOf("client/web")},
		txn.Stage{ID: someID, Owner: txn.OwnerOf("client/web"), Key: "order-1", Abort: txn.Reason{Code: txn.ReasonClient, Detail: "gave up"}},
		txn.Enlist{ID: someID, Branch: external},
		txn.Prepare{ID: someID, Votes: []txn.BranchVote{{Branch: 1, Vote: txn.VoteCommit}, {Branch: txn.MaxBranches, Vote: txn.VoteNone}}},
		txn.Decide{ID: someID, Decision: txn.Commit, ReadOnly: []int{1, 2}},
		txn.Decide{ID: someID, Decision: txn.Abort, Reason: txn.Reason{Code: txn.ReasonVote, Branch: 2, Detail: "sold out"},
			Branches: []txn.Branch{txn.NewBranch("bank", nil)}},
		txn.Presume{ID: someID},
		txn.Acknowledge{ID: someID, Receipts: []txn.BranchReceipt{{Branch: 1, Receipt: txn.HeuristicHazard}}},
		PutParticipant{Participant: Participant{Name: "bank", Driver: "sim", Config: []byte("{}"), Identity: "here"}},
		PutParticipant{Participant: Participant{Name: "bank", Driver: "sim", Identity: "there"}, Replaces: true},
		DeleteParticipant{Name: "bank"},
		Collect{Limit: MaxCollect},
		RaiseLevel{Level: Newest},
		SetRetention{Retention{Period: time.Hour, MaxRetained: 5}},
		txn.Arbitrate{ID: someID, Decision: txn.Abort, Detail: "ann: the bank says so"},
		Audited{Who: "ann", Action: "transfer leadership", Target: "n2", Detail: "from n1", Why: "a new disk"},
		Audited{Who: "ann", Action: "put participant", Command: PutParticipant{Participant: Participant{Name: "bank", Driver: "sim"}}},
		Audited{Who: "ann", Action: "delete participant", Command: DeleteParticipant{Name: "bank"}},
		txn.Resolve{ID: someID, Branch: 2, As: txn.Abort},
		Audited{Who: "ann", Action: "resolve", Command: txn.Resolve{ID: someID, Branch: 1, As: txn.Commit}},
		SetGroup{group.Group{Number: 2, Of: group.Slots}},
		Audited{Who: "ann", Action: "set group", Command: SetGroup{group.Group{Number: 1, Of: 1}}},
		txn.Stage{ID: someID, Interactive: true, Branches: []txn.Branch{external}, Key: "order-1", Secret: "0123456789abcdef"},
		txn.Enlist{ID: someID, Branch: joined},
		txn.RecordVote{ID: someID, Branch: 2, Vote: txn.VoteCommit, Result: []byte("41")},
		txn.Prepare{ID: someID, Value: []byte("4711")},
		txn.Stage{ID: someID, Branches: []txn.Branch{journaled}},
		txn.SaveRecord{ID: someID, Branch: 1, Record: "sent", Replaces: 7},
		txn.Stage{ID: someID, Branches: []txn.Branch{traced}},
		txn.Enlist{ID: someID, Branch: traced},
		SetLineage{Participant: "a", Identity: "db", Old: Lineage{Record: "1", Since: 3}, New: Lineage{Record: "2", Since: 3, Unchecked: 9, Accept: true}},
		txn.ReportLoss{ID: someID, Branch: 2},
		txn.ReportLoss{ID: someID, Branch: 2, Withdraw: true},
		SetLineage{Participant: "orders", New: Lineage{Scope: 1 << 63, Horizon: 7}},
		txn.Prepare{ID: someID, Branches: []txn.Branch{traced}, CommitBranches: 2},
		txn.CommitBatch{ID: txn.BatchID(beginning, 7), Participants: []string{"bank", "shop"}, Members: []txn.Member{
			{ID: someID, Results: []txn.BranchResult{{Branch: 2, Result: []byte("41")}}}, {ID: idAt(beginning, 2)},
		}},
		txn.Adopt{ID: someID, Hold: true},
		txn.Adopt{ID: someID, Found: []txn.FoundBranch{{Participant: "bank", Number: 2, Ended: txn.Commit}, {Participant: "shop", Number: 3}}},
		txn.AbortHeld{ID: someID},
		txn.Stage{ID: someID, Interactive: true, Labels: "app=shop\xff"},
		txn.Label{ID: someID, Labels: "order=4711\xff"},
		txn.Enlist{ID: someID, Branch: appendable},
		txn.Prepare{ID: someID, Branches: []txn.Branch{appendable}},
		txn.RecordAsked{Asked: []txn.Asked{{Participant: "stock", Index: 9, Revision: 4}}},
		txn.DismissOldCluster,
		txn.RecordUnfinished{ID: someID},
		Audited{Who: "ann", Action: "pause participant", Command: SetPause{Participant: "a", Paused: true}},
		txn.ReportLoss{ID: someID, Branch: 2, Possible: true},
		txn.Prepare{ID: someID, Votes: []txn.BranchVote{{Branch: 1, Vote: txn.VoteCommit, Record: "node-1"}}},
		txn.Acknowledge{ID: someID, Receipts: []txn.BranchReceipt{{Branch: 1, Receipt: txn.Unconfirmed}}},
		txn.ConfirmLog{Unreachable: []string{"bank", "shop"}},
		txn.ReportFinding{Finding: txn.Finding{Participant: "bank", Commits: 3, Newest: someID, LostSince: beginning}, Halt: true},
		txn.ReportFinding{Finding: txn.Finding{Node: "n1", Index: 40, Term: 2}},
		txn.RecordScan{Tables: []txn.Table{{Participant: "bank", Scope: 7, Complete: true, Aborted: someID}}, Complete: true},
		Audited{Who: "ann", Action: "dismiss", Command: txn.DismissFindings},
	}
}

// Every field of every command survives encoding and decoding.
func TestEntriesRoundTrip(t *testing.T) {
	for _, e := range []Entry{
		{Header: someHeader, Commands: everyCommand()},
		{Header: someHeader, Commands: []Command{Lead{Node: "n1", Cluster: "c"}}},
		{Header: someHeader, Commands: []Command{Lead{Node: "n1", Cluster: "c", Followed: true}}},
		{Header: someHeader, Commands: []Command{}},
	} {
		b, err := Encode(e)
		if err != nil {
			t.Fatal(err)
		}
		got, err := decode(b)
		if err != nil || !reflect.DeepEqual(got, e) {
			t.Errorf("%v\n got %+v\nwant %+v", err, got, e)
		}
	}
}

// A writer can use Size to fill an entry exactly.
func TestSizeIsExact(t *testing.T) {
	empty, err := Encode(Entry{Header: someHeader})
	if err != nil {
		t.Fatal(err)
	}
	want := len(empty)
	if want > HeaderBytes {
		t.Errorf("a header of %d bytes, HeaderBytes says %d", want, HeaderBytes)
	}
	commands := everyCommand()
	for _, c := range commands {
		want += Size(c)
	}
	b, err := Encode(Entry{Header: someHeader, Commands: commands})
	if err != nil || len(b) != want {
		t.Errorf("%d bytes, want %d, %v", len(b), want, err)
	}
	if Size("no command") != 0 {
		t.Error("no command has a size")
	}
	longest := txn.Header{Epoch: math.MaxUint64, Time: maxTime, Horizon: maxTime}
	if b, err := Encode(Entry{Header: longest}); err != nil || len(b) > HeaderBytes {
		t.Errorf("the longest header has %d bytes, HeaderBytes says %d, %v", len(b), HeaderBytes, err)
	}
}

// Encode rejects a command that a node could not apply, with an error that names the problem (R12).
func TestBadCommandsAreNeverProposed(t *testing.T) {
	branch := txn.NewBranch("bank", nil)
	with := func(change func(*txn.Branch)) txn.Branch {
		b := branch
		change(&b)
		return b
	}
	many := make([]txn.Branch, txn.MaxBranches+1)
	for i := range many {
		many[i] = txn.NewBranch(fmt.Sprint(i), nil)
	}
	stage := func(b ...txn.Branch) txn.Stage { return txn.Stage{ID: someID, Branches: b} }
	abort := txn.Reason{Code: txn.ReasonTimeout}
	member := txn.Member{ID: someID}
	batch := func(participant string, m ...txn.Member) txn.CommitBatch {
		return txn.CommitBatch{ID: txn.BatchID(beginning, 1), Participants: []string{participant}, Members: m}
	}
	long := strings.Repeat("x", MaxNameBytes+1)
	for name, c := range map[string]struct {
		command Command
		want    string
	}{
		"nothing":                        {nil, "not a command"},
		"an empty batch":                 {batch("bank"), "0 members"},
		"too many members":               {batch("bank", make([]txn.Member, txn.MaxMembers+1)...), "expected 1 to"},
		"a repeated member":              {batch("bank", member, member), "repeated"},
		"unsorted members":               {batch("bank", txn.Member{ID: idAt(beginning, 2)}, member), "not sorted"},
		"a member without a txid":        {batch("bank", txn.Member{}), "member 1"},
		"a long name in a batch":         {batch(long, member), "participant"},
		"a pointer":                      {&txn.Presume{ID: someID}, "not a command"},
		"no txid":                        {txn.Presume{}, "wrong UUID version"},
		"stage, no txid":                 {txn.Stage{}, "wrong UUID version"},
		"enlist, no txid":                {txn.Enlist{}, "wrong UUID version"},
		"prepare, no txid":               {txn.Prepare{}, "wrong UUID version"},
		"decide, no txid":                {txn.Decide{}, "wrong UUID version"},
		"ack, no txid":                   {txn.Acknowledge{}, "wrong UUID version"},
		"a long owner":                   {txn.Stage{ID: someID, Owner: txn.OwnerOf(long)}, "owner"},
		"a broken owner":                 {txn.Stage{ID: someID, Owner: txn.OwnerOf("\xff")}, "UTF-8"},
		"negative timeout":               {txn.Stage{ID: someID, Timeout: -1}, "timeout"},
		"absurd timeout":                 {txn.Stage{ID: someID, Timeout: MaxTimeout + 1}, "timeout"},
		"too many branches":              {stage(many...), "257 branches"},
		"no participant":                 {stage(with(func(b *txn.Branch) { b.Participant = "" })), "participant"},
		"a long name":                    {stage(with(func(b *txn.Branch) { b.Participant = long })), "participant"},
		"name is not UTF-8":              {stage(with(func(b *txn.Branch) { b.Participant = "\xff" })), "UTF-8"},
		"external, one-shot":             {stage(with(func(b *txn.Branch) { b.External = true })), "external"},
		"a vote beforehand":              {stage(with(func(b *txn.Branch) { b.Vote = txn.VoteReadOnly })), "must not have a vote or a receipt"},
		"a receipt":                      {txn.Enlist{ID: someID, Branch: with(func(b *txn.Branch) { b.Receipt = txn.Done })}, "must not have a vote or a receipt"},
		"vote for branch 0":              {txn.Prepare{ID: someID, Votes: []txn.BranchVote{{Branch: 0}}}, "branch number 0"},
		"vote for branch -1":             {txn.Prepare{ID: someID, Votes: []txn.BranchVote{{Branch: -1}}}, "branch number 4294967295"},
		"vote for a branch out of range": {txn.Prepare{ID: someID, Votes: []txn.BranchVote{{Branch: 1<<32 + 1}}}, "branch number 4294967295"},
		"an unknown vote":                {txn.Prepare{ID: someID, Votes: []txn.BranchVote{{Branch: 1, Vote: 4}}}, "vote 4"},
		"too many votes":                 {txn.Prepare{ID: someID, Votes: make([]txn.BranchVote, 257)}, "257 votes"},
		"adds an external":               {txn.Prepare{ID: someID, Branches: []txn.Branch{with(func(b *txn.Branch) { b.External = true })}}, "external"},
		"commits too many":               {txn.Prepare{ID: someID, CommitBranches: 257}, "257 branches"},
		"undecided":                      {txn.Decide{ID: someID}, "decision 0"},
		"an unknown decision":            {txn.Decide{ID: someID, Decision: 3}, "decision 3"},
		"commit with reason":             {txn.Decide{ID: someID, Decision: txn.Commit, Reason: abort}, "must not have a reason"},
		"commit, branches":               {txn.Decide{ID: someID, Decision: txn.Commit, Branches: many[:1]}, "must not add branches"},
		"abort, no reason":               {txn.Decide{ID: someID, Decision: txn.Abort}, "requires a reason"},
		"abort, read-only":               {txn.Decide{ID: someID, Decision: txn.Abort, Reason: abort, ReadOnly: []int{1}}, "must not list read-only branches"},
		"abort, branches":                {txn.Decide{ID: someID, Decision: txn.Abort, Reason: abort, Branches: many}, "257 branches"},
		"read-only 0":                    {txn.Decide{ID: someID, Decision: txn.Commit, ReadOnly: []int{0}}, "branch number 0"},
		"too many read-only":             {txn.Decide{ID: someID, Decision: txn.Commit, ReadOnly: make([]int, 257)}, "257 read-only"},
		"unknown reason":                 {txn.Decide{ID: someID, Decision: txn.Abort, Reason: txn.Reason{Code: 9}}, "reason code 9"},
		"reason's branch":                {txn.Decide{ID: someID, Decision: txn.Abort, Reason: txn.Reason{Code: 1, Branch: 257}}, "branch 257"},
		"a detail alone":                 {txn.Decide{ID: someID, Decision: txn.Abort, Reason: txn.Reason{Detail: "why"}}, "reason code 0"},
		"unknown receipt":                {txn.Acknowledge{ID: someID, Receipts: []txn.BranchReceipt{{Branch: 1, Receipt: 9}}}, "receipt 9"},
		"receipt for branch 0":           {txn.Acknowledge{ID: someID, Receipts: []txn.BranchReceipt{{Receipt: 1}}}, "branch number 0"},
		"too many receipts":              {txn.Acknowledge{ID: someID, Receipts: make([]txn.BranchReceipt, 257)}, "257 receipts"},
		"lead without a node":            {Lead{Cluster: "c"}, "node"},
		"lead without a cluster":         {Lead{Node: "n"}, "cluster"},
		"participant unnamed":            {PutParticipant{Participant: Participant{Driver: "sim"}}, "participant"},
		"no driver":                      {PutParticipant{Participant: Participant{Name: "bank"}}, "driver"},
		"a huge config":                  {PutParticipant{Participant: Participant{Name: "bank", Driver: "sim", Config: make([]byte, MaxConfigBytes+1)}}, "configuration"},
		"a huge identity":                {PutParticipant{Participant: Participant{Name: "bank", Driver: "sim", Identity: strings.Repeat("i", MaxNameBytes+1)}}, "resource"},
		"delete without a name":          {DeleteParticipant{}, "participant"},
		"collect limit 0":                {Collect{}, "limit 0"},
		"collect limit too high":         {Collect{Limit: MaxCollect + 1}, "limit 10001"},
		"staged labels out of order":     {txn.Stage{ID: someID, Interactive: true, Labels: "b=\xffa=\xff"}, "not in order"},
		"new branch with appended parts": {txn.Enlist{ID: someID, Branch: txn.Branch{Participant: "a", Mode: txn.Deferred, Appended: strings.Repeat("x", 32)}}, "a new branch"},
		"incomplete label":               {txn.Label{ID: someID, Labels: "a=1"}, "incomplete"},
		"appendable prepared branch":     {txn.Enlist{ID: someID, Branch: txn.Branch{Participant: "a", Appendable: true}}, "only a deferred"},
		"raise to level 0":               {RaiseLevel{}, "level 0"},
		"raise to level 1":               {RaiseLevel{Level: levelFirst}, "level 1"},
		"no retention":                   {SetRetention{}, "must be positive"},
		"raise too far":                  {RaiseLevel{Level: Newest + 1}, "too old"},
		"resolve, no txid":               {txn.Resolve{Branch: 1, As: txn.Commit}, "wrong UUID version"},
		"resolve branch 0":               {txn.Resolve{ID: someID, As: txn.Commit}, "branch number 0"},
		"resolve as 0":                   {txn.Resolve{ID: someID, Branch: 1}, "invalid resolution 0"},
		"resolve as 3":                   {txn.Resolve{ID: someID, Branch: 1, As: 3}, "invalid resolution 3"},
		"a branch resolved":              {stage(with(func(b *txn.Branch) { b.Resolved = txn.Abort })), "must not have a vote or a receipt"},
		"a resolution of 3":              {stage(with(func(b *txn.Branch) { b.Resolved = 3 })), "must not have a vote or a receipt"},
		"audit without a user":           {Audited{Action: "add node"}, "requires a user"},
		"audit without an action":        {Audited{Who: "ann"}, "and an action"},
		"audit reason too long":          {Audited{Who: "ann", Action: "add node", Why: strings.Repeat("w", MaxAuditText+1)}, "at most 512 bytes"},
		"audit reason not UTF-8":         {Audited{Who: "ann", Action: "add node", Why: "\xff"}, "UTF-8"},
		"audited decision":               {Audited{Who: "ann", Action: "abort", Command: txn.Presume{ID: someID}}, "not an operator action"},
		"audited twice":                  {Audited{Who: "ann", Action: "a", Command: Audited{Who: "bob", Action: "b"}}, "cannot be nested"},
		"audited nonsense":               {Audited{Who: "ann", Action: "a", Command: "no command"}, "not a command"},
		"audited, and wrong":             {Audited{Who: "ann", Action: "a", Command: DeleteParticipant{}}, "participant"},
		"no group":                       {SetGroup{}, "set group: missing group"},
		"group 4 of 3":                   {SetGroup{group.Group{Number: 4, Of: 3}}, "group 4 of 3"},
		"too many groups":                {SetGroup{group.Group{Number: 1, Of: group.Slots + 1}}, "expected 1 to 1024"},
		"negative collect limit":         {Collect{Limit: -1}, "limit 4294967295"},
		"too large":                      {stage(txn.NewBranch("bank", make([]byte, MaxEntryBytes))), "the limit of"},
	} {
		b, err := Encode(Entry{Header: someHeader, Commands: []Command{c.command}})
		if !errors.Is(err, ErrInvalidEntry) || !strings.Contains(err.Error(), c.want) || b != nil {
			t.Errorf("%s: Encode says %v, want %q", name, err, c.want)
		}
	}
}

// Encode also validates the header and the entry as a whole (R12).
func TestBadHeadersAreNeverProposed(t *testing.T) {
	lead := Lead{Node: "n", Cluster: "c"}
	for name, e := range map[string]Entry{
		"no epoch":         {Header: txn.Header{Time: 1}},
		"time before 1970": {Header: txn.Header{Epoch: 1, Time: -1}},
		"time after 2262":  {Header: txn.Header{Epoch: 1, Time: maxTime + 1}},
		"horizon ahead":    {Header: txn.Header{Epoch: 1, Time: 1, Horizon: 2}},
		"negative horizon": {Header: txn.Header{Epoch: 1, Time: 1, Horizon: -1}},
		"two leads":        {Header: someHeader, Commands: []Command{lead, lead}},
		"a lead with work": {Header: someHeader, Commands: []Command{txn.Presume{ID: someID}, lead}},
	} {
		if b, err := Encode(e); !errors.Is(err, ErrInvalidEntry) || b != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// A participant's reason that is too long or is invalid UTF-8 must not prevent the abort from being
// logged.
func TestEncodeTruncatesLongAbortReason(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		detail := string(rapid.SliceOfN(rapid.Byte(), 0, 20).Draw(t, "bytes")) +
			strings.Repeat(rapid.SampledFrom([]string{"x", "é", "語", "🙂", "\xff"}).Draw(t, "text"), rapid.IntRange(0, 600).Draw(t, "times"))
		c := txn.Decide{ID: someID, Decision: txn.Abort, Reason: txn.Reason{Code: txn.ReasonVote, Detail: detail}}
		b, err := Encode(Entry{Header: someHeader, Commands: []Command{c}})
		if err != nil {
			t.Fatalf("%q: %v", detail, err)
		}
		e, err := decode(b)
		if err != nil {
			t.Fatal(err)
		}
		got := e.Commands[0].(txn.Decide).Reason.Detail
		valid := strings.ToValidUTF8(detail, "\uFFFD")
		if !utf8.ValidString(got) || len(got) > txn.MaxReasonDetail || !strings.HasPrefix(valid, got) ||
			len(valid) > txn.MaxReasonDetail && len(got) <= txn.MaxReasonDetail-utf8.UTFMax {
			t.Fatalf("%q became %q", detail, got)
		}
	})
}

// This test adds an unknown field to each message of an entry. A node that skipped the field could
// diverge from the nodes that know it (R12).
func TestUnknownFieldsAreRefused(t *testing.T) {
	good, err := Encode(Entry{Header: someHeader, Commands: everyCommand()})
	if err != nil {
		t.Fatal(err)
	}
	lead, err := Encode(Entry{Header: someHeader, Commands: []Command{Lead{Node: "n", Cluster: "c"}}})
	if err != nil {
		t.Fatal(err)
	}
	field := protowire.AppendVarint(protowire.AppendTag(nil, 99, protowire.VarintType), 1)
	tried := map[protoreflect.Name]bool{}
	for _, b := range [][]byte{good, lead} {
		var e fsmpb.Entry
		if err := proto.Unmarshal(b, &e); err != nil {
			t.Fatal(err)
		}
		everyMessage(e.ProtoReflect(), func(m protoreflect.Message) {
			tried[m.Descriptor().Name()] = true
			m.SetUnknown(field)
			bad, err := proto.Marshal(&e)
			m.SetUnknown(nil)
			if err != nil {
				t.Fatal(err)
			}
			if _, err := decode(bad); err == nil || !strings.Contains(err.Error(), "unknown fields in "+string(m.Descriptor().Name())) {
				t.Errorf("in %s: %v", m.Descriptor().Name(), err)
			}
		})
	}
	for _, want := range []protoreflect.Name{"Entry", "Command", "Lead", "Branch", "BranchVote", "BranchReceipt", "Reason", "Collect", "RaiseLevel"} {
		if !tried[want] {
			t.Errorf("%s was not tried", want)
		}
	}
}

func everyMessage(m protoreflect.Message, visit func(protoreflect.Message)) {
	visit(m)
	m.Range(func(f protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		switch {
		case f.Message() == nil:
		case f.IsList():
			for i := range v.List().Len() {
				everyMessage(v.List().Get(i).Message(), visit)
			}
		default:
			everyMessage(v.Message(), visit)
		}
		return true
	})
}

// These entries cannot be produced by Encode.
func TestMalformedEntriesAreRefused(t *testing.T) {
	command := func(c *fsmpb.Command) *fsmpb.Entry {
		return &fsmpb.Entry{Version: 1, Epoch: 1, Commands: []*fsmpb.Command{c}}
	}
	enlist := func(b *fsmpb.Branch) *fsmpb.Entry {
		return command(&fsmpb.Command{Kind: &fsmpb.Command_Enlist{Enlist: &fsmpb.Enlist{Txid: someID[:], Branch: b}}})
	}
	decide := func(r *fsmpb.Reason) *fsmpb.Entry {
		return command(&fsmpb.Command{Kind: &fsmpb.Command_Decide{Decide: &fsmpb.Decide{Txid: someID[:], Decision: 2, Reason: r}}})
	}
	for name, c := range map[string]struct {
		entry *fsmpb.Entry
		want  string
	}{
		"no version":                 {&fsmpb.Entry{Epoch: 1}, "no version"},
		"a newer version":            {&fsmpb.Entry{Version: uint32(Newest + 1), Epoch: 1}, fmt.Sprintf("too old for entry version %d: it supports versions up to %d", Newest+1, Newest)},
		"version higher than needed": {&fsmpb.Entry{Version: uint32(Newest), Epoch: 1}, "its commands require version 1"},
		"no kind":                    {command(&fsmpb.Command{}), "command 1: missing command kind"},
		"a short txid":               {command(&fsmpb.Command{Kind: &fsmpb.Command_Presume{Presume: &fsmpb.Presume{Txid: []byte{1}}}}), "1 bytes, expected 16"},
		"enlist nothing":             {enlist(nil), "missing branch"},
		"no digest":                  {enlist(&fsmpb.Branch{Participant: "bank"}), "digest has 0 bytes"},
		"unknown receipt":            {enlist(&fsmpb.Branch{Participant: "bank", Receipt: 7}), "must not have a vote"},
		"a long detail":              {decide(&fsmpb.Reason{Code: 1, Detail: strings.Repeat("x", 513)}), "513 bytes"},
		"reason code 0":              {decide(&fsmpb.Reason{}), "reason code 0"},
	} {
		b, err := proto.Marshal(c.entry)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := decode(b); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: %v, want %q", name, err, c.want)
		}
	}
	if _, err := decode([]byte("no protobuf")); err == nil {
		t.Error("invalid protobuf was accepted")
	}
}
