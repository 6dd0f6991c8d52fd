package fsm

import (
	"fmt"
	"strings"
	"unicode/utf8"

	"github.com/decree-tx/decree/fsm/fsmpb"
	"github.com/decree-tx/decree/fsm/txn"
)

// commandToProto converts a command and checks only its type. All validation is in
// commandFromProto.
func commandToProto(c Command) (*fsmpb.Command, error) {
	switch c := c.(type) {
	case Lead:
		return &fsmpb.Command{Kind: &fsmpb.Command_Lead{Lead: &fsmpb.Lead{Node: c.Node, Cluster: c.Cluster, Followed: c.Followed}}}, nil
	case txn.Stage:
		return &fsmpb.Command{Kind: &fsmpb.Command_Stage{Stage: &fsmpb.Stage{
			Txid: c.ID[:], Interactive: c.Interactive, Branches: branchesToProto(c.Branches), Timeout: int64(c.Timeout),
			Owner: c.Owner.String(), Key: c.Key, Secret: c.Secret, Abort: reasonToProto(c.Abort), Labels: []byte(c.Labels),
		}}}, nil
	case txn.Label:
		return &fsmpb.Command{Kind: &fsmpb.Command_Label{Label: &fsmpb.Label{Txid: c.ID[:], Labels: []byte(c.Labels)}}}, nil
	case txn.Enlist:
		return &fsmpb.Command{Kind: &fsmpb.Command_Enlist{Enlist: &fsmpb.Enlist{Txid: c.ID[:], Branch: branchToProto(&c.Branch)}}}, nil
	case txn.Prepare:
		return &fsmpb.Command{Kind: &fsmpb.Command_Prepare{Prepare: &fsmpb.Prepare{
			Txid: c.ID[:], Votes: votesToProto(c.Votes), Value: c.Value,
			Branches: branchesToProto(c.Branches), CommitBranches: number(c.CommitBranches),
		}}}, nil
	case txn.RecordVote:
		return &fsmpb.Command{Kind: &fsmpb.Command_RecordVote{RecordVote: &fsmpb.RecordVote{
			Txid: c.ID[:], Vote: &fsmpb.BranchVote{Branch: number(c.Branch), Vote: uint32(c.Vote), Result: c.Result},
		}}}, nil
	case txn.SaveRecord:
		return &fsmpb.Command{Kind: &fsmpb.Command_SaveRecord{SaveRecord: saveRecordToProto(c)}}, nil
	case txn.Resend:
		return &fsmpb.Command{Kind: &fsmpb.Command_Resend{Resend: saveRecordToProto(txn.SaveRecord(c))}}, nil
	case txn.Decide:
		return &fsmpb.Command{Kind: &fsmpb.Command_Decide{Decide: decideToProto(c)}}, nil
	case txn.CommitBatch:
		return &fsmpb.Command{Kind: &fsmpb.Command_CommitBatch{CommitBatch: commitBatchToProto(c)}}, nil
	case txn.Presume:
		return &fsmpb.Command{Kind: &fsmpb.Command_Presume{Presume: &fsmpb.Presume{Txid: c.ID[:]}}}, nil
	case txn.Arbitrate:
		return &fsmpb.Command{Kind: &fsmpb.Command_Arbitrate{Arbitrate: &fsmpb.Arbitrate{
			Txid: c.ID[:], Decision: uint32(c.Decision), Detail: clipDetail(c.Detail),
		}}}, nil
	case txn.Acknowledge:
		return &fsmpb.Command{Kind: &fsmpb.Command_Acknowledge{Acknowledge: &fsmpb.Acknowledge{
			Txid: c.ID[:], Receipts: receiptsToProto(c.Receipts),
		}}}, nil
	case txn.Resolve:
		return &fsmpb.Command{Kind: &fsmpb.Command_Resolve{Resolve: &fsmpb.Resolve{
			Txid: c.ID[:], Branch: number(c.Branch), As: uint32(c.As),
		}}}, nil
	case PutParticipant:
		p := c.Participant
		return &fsmpb.Command{Kind: &fsmpb.Command_PutParticipant{PutParticipant: &fsmpb.PutParticipant{
			Name: p.Name, Driver: p.Driver, Config: p.Config, Identity: p.Identity, Replaces: c.Replaces, Mode: uint32(p.Mode),
		}}}, nil
	case SetLineage:
		return &fsmpb.Command{Kind: &fsmpb.Command_SetLineage{SetLineage: &fsmpb.SetLineage{
			Participant: c.Participant, Identity: c.Identity, Old: lineageToProto(c.Old), New: lineageToProto(c.New),
		}}}, nil
	case txn.ReportLoss:
		return &fsmpb.Command{Kind: &fsmpb.Command_ReportLoss{ReportLoss: &fsmpb.ReportLoss{
			Txid: c.ID[:], Branch: number(c.Branch), Withdraw: c.Withdraw, Possible: c.Possible,
		}}}, nil
	case SetPause:
		return &fsmpb.Command{Kind: &fsmpb.Command_SetPause{SetPause: &fsmpb.SetPause{Participant: c.Participant, Paused: c.Paused}}}, nil
	case DeleteParticipant:
		return &fsmpb.Command{Kind: &fsmpb.Command_DeleteParticipant{DeleteParticipant: &fsmpb.DeleteParticipant{Name: c.Name}}}, nil
	case Collect:
		return &fsmpb.Command{Kind: &fsmpb.Command_Collect{Collect: &fsmpb.Collect{Limit: number(c.Limit), Retention: int64(c.Retention)}}}, nil
	case RaiseLevel:
		return &fsmpb.Command{Kind: &fsmpb.Command_RaiseLevel{RaiseLevel: &fsmpb.RaiseLevel{Level: uint32(c.Level)}}}, nil
	case SetGroup:
		return &fsmpb.Command{Kind: &fsmpb.Command_SetGroup{SetGroup: &fsmpb.SetGroup{Group: groupToProto(c.Group)}}}, nil
	case SetRetention:
		return &fsmpb.Command{Kind: &fsmpb.Command_SetRetention{SetRetention: c.Retention.proto()}}, nil
	case AcceptKeys:
		return &fsmpb.Command{Kind: &fsmpb.Command_AcceptKeys{AcceptKeys: &fsmpb.AcceptKeys{}}}, nil
	case txn.Adopt:
		return &fsmpb.Command{Kind: &fsmpb.Command_Adopt{Adopt: adoptToProto(c)}}, nil
	case txn.AbortHeld:
		return &fsmpb.Command{Kind: &fsmpb.Command_AbortHeld{AbortHeld: &fsmpb.AbortHeld{Txid: c.ID[:]}}}, nil
	case txn.RecordAsked:
		return &fsmpb.Command{Kind: &fsmpb.Command_RecordAsked{RecordAsked: askedToProto(c.Asked)}}, nil
	case txn.ConfirmLog:
		return &fsmpb.Command{Kind: &fsmpb.Command_ConfirmLog{ConfirmLog: &fsmpb.ConfirmLog{Unreachable: c.Unreachable}}}, nil
	case txn.ReportFinding:
		return &fsmpb.Command{Kind: &fsmpb.Command_ReportFinding{ReportFinding: &fsmpb.ReportFinding{Finding: findingToProto(c.Finding), Halt: c.Halt}}}, nil
	case txn.RecordUnfinished:
		return &fsmpb.Command{Kind: &fsmpb.Command_RecordUnfinished{RecordUnfinished: &fsmpb.RecordUnfinished{Txid: c.ID[:]}}}, nil
	case txn.RecordScan:
		return &fsmpb.Command{Kind: &fsmpb.Command_RecordScan{RecordScan: recordScanToProto(c)}}, nil
	case txn.Dismissal:
		return &fsmpb.Command{Kind: &fsmpb.Command_Dismiss{Dismiss: &fsmpb.Dismiss{Kind: uint32(c)}}}, nil
	case Audited:
		audited, err := auditedToProto(c)
		return &fsmpb.Command{Kind: &fsmpb.Command_Audited{Audited: audited}}, err
	default:
		return nil, fmt.Errorf("%T is not a command", c)
	}
}

func saveRecordToProto(c txn.SaveRecord) *fsmpb.SaveRecord {
	return &fsmpb.SaveRecord{Txid: c.ID[:], Branch: number(c.Branch), Record: []byte(c.Record), Replaces: c.Replaces}
}

func decideToProto(c txn.Decide) *fsmpb.Decide {
	pb := &fsmpb.Decide{
		Txid: c.ID[:], Decision: uint32(c.Decision), Reason: reasonToProto(c.Reason), Branches: branchesToProto(c.Branches),
		Results: resultsToProto(c.Results),
	}
	for _, n := range c.ReadOnly {
		pb.ReadOnly = append(pb.ReadOnly, number(n))
	}
	return pb
}

func resultsToProto(results []txn.BranchResult) []*fsmpb.BranchResult {
	var pb []*fsmpb.BranchResult
	for _, r := range results {
		pb = append(pb, &fsmpb.BranchResult{Branch: number(r.Branch), Result: r.Result})
	}
	return pb
}

func votesToProto(votes []txn.BranchVote) []*fsmpb.BranchVote {
	var pb []*fsmpb.BranchVote
	for _, v := range votes {
		pb = append(pb, &fsmpb.BranchVote{Branch: number(v.Branch), Vote: uint32(v.Vote), Result: v.Result, Record: []byte(v.Record)})
	}
	return pb
}

func receiptsToProto(receipts []txn.BranchReceipt) []*fsmpb.BranchReceipt {
	var pb []*fsmpb.BranchReceipt
	for _, r := range receipts {
		pb = append(pb, &fsmpb.BranchReceipt{Branch: number(r.Branch), Receipt: uint32(r.Receipt)})
	}
	return pb
}

// number converts a small count to uint32. A value that does not fit becomes one that the decoder
// rejects, so that it cannot wrap around to a valid one.
func number(n int) uint32 {
	const outOfRange = 1<<32 - 1
	if n < 0 || n > outOfRange {
		return outOfRange
	}
	return uint32(n)
}

func branchesToProto(branches []txn.Branch) []*fsmpb.Branch {
	if len(branches) == 0 {
		return nil
	}
	pb := make([]*fsmpb.Branch, len(branches))
	for i := range branches {
		pb[i] = branchToProto(&branches[i])
	}
	return pb
}

func branchToProto(b *txn.Branch) *fsmpb.Branch {
	digest := b.Digest[:]
	if b.Found {
		digest = nil
	}
	return &fsmpb.Branch{
		Participant: b.Participant,
		Payload:     b.Payload,
		Digest:      digest,
		Found:       b.Found,
		Appendable:  b.Appendable,
		Appended:    []byte(b.Appended),
		External:    b.External,
		Joined:      b.Joined,
		Journaled:   b.Journaled,
		Last:        b.Last,
		Resendable:  b.Resendable,
		Resends:     b.Resends,
		Record:      []byte(b.Record),
		Trace:       []byte(b.Trace),
		Vote:        uint32(b.Vote),
		Receipt:     uint32(b.Receipt),
		Resolved:    uint32(b.Resolved),
		Unconfirmed: b.Unconfirmed,
		Mode:        uint32(b.Mode),
	}
}

func reasonToProto(r txn.Reason) *fsmpb.Reason {
	if r == (txn.Reason{}) {
		return nil
	}
	return &fsmpb.Reason{
		Code: uint32(r.Code), Branch: number(r.Branch), Detail: clipDetail(r.Detail), Retry: r.Retry,
		Values: []byte(r.Values), Final: r.Final,
	}
}

// clipDetail truncates s at a character boundary. Protobuf rejects invalid UTF-8, and that must not
// make a decision fail.
func clipDetail(s string) string {
	s = strings.ToValidUTF8(s, "\uFFFD")
	if len(s) <= txn.MaxReasonDetail {
		return s
	}
	end := txn.MaxReasonDetail
	for !utf8.RuneStart(s[end]) {
		end--
	}
	return s[:end]
}

// transactionRecord converts a transaction to the record that snapshots and the history store hold.
func transactionRecord(t *txn.Transaction) *fsmpb.Record {
	pb := &fsmpb.Transaction{
		Txid:        t.ID[:],
		State:       uint32(t.State),
		Interactive: t.Interactive,
		Recovered:   t.Recovered,
		Branches:    branchesToProto(t.Branches),
		Timeout:     int64(t.Timeout),
		Reason:      reasonToProto(t.Reason),
		Staged:      stampToProto(t.Staged),
		Decided:     stampToProto(t.Decided),
		Finished:    stampToProto(t.Finished),
		Owner:       t.Owner.String(),
		Key:         t.Key(),
		Results:     resultsToProto(t.Results()),
		Secret:      t.Secret(),
		Value:       t.Value(),
		Labels:      []byte(t.Labels()),
	}
	if _, batched := t.Batch(); batched {
		pb.Batch = t.Extra.Batch[:]
	}
	if !t.Tombstone() {
		pb.Fingerprint = t.Fingerprint[:]
	}
	return &fsmpb.Record{Kind: &fsmpb.Record_Transaction{Transaction: pb}}
}

func stampToProto(s txn.Stamp) *fsmpb.Stamp {
	if s == (txn.Stamp{}) {
		return nil
	}
	return &fsmpb.Stamp{Index: s.Index, Epoch: s.Epoch, Time: int64(s.At)}
}

func participantToProto(p Participant) *fsmpb.Participant {
	return &fsmpb.Participant{
		Name: p.Name, Driver: p.Driver, Config: p.Config, Revision: p.Revision, Identity: p.Identity, Mode: uint32(p.Mode),
		Lineage: lineageToProto(p.Lineage), Paused: stampToProto(p.Paused),
	}
}
