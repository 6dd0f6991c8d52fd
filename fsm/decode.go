package fsm

import (
	"cmp"
	"errors"
	"fmt"
	"time"
	"unicode/utf8"

	"google.golang.org/protobuf/proto"

	"github.com/decree-tx/decree/fsm/fsmpb"
	"github.com/decree-tx/decree/fsm/txn"
)

// errNewer means that an entry or snapshot has a newer version than this binary can read.
var errNewer = errors.New("this node's binary is too old")

// decode reads an entry strictly. An unknown field is an error, because a node that skipped it could
// apply the entry differently from the nodes that know the field. The result shares no memory with b.
func decode(b []byte) (Entry, error) {
	var pb fsmpb.Entry
	if err := proto.Unmarshal(b, &pb); err != nil {
		return Entry{}, err
	}
	if err := checkVersion("entry", pb.Version); err != nil {
		return Entry{}, err
	}
	if err := known(&pb); err != nil {
		return Entry{}, err
	}
	e := Entry{Header: txn.Header{Epoch: pb.Epoch, Time: txn.Time(pb.Time), Horizon: txn.Time(pb.Horizon)}}
	if err := checkHeader(e.Header); err != nil {
		return Entry{}, fmt.Errorf("header: %w", err)
	}
	e.Commands = make([]Command, len(pb.Commands))
	for i, c := range pb.Commands {
		out, err := commandFromProto(c)
		if err != nil {
			return Entry{}, fmt.Errorf("command %d: %w", i+1, err)
		}
		if _, ok := out.(Lead); ok && len(pb.Commands) != 1 {
			return Entry{}, fmt.Errorf("command %d: a lead command must be the only command in its entry", i+1)
		}
		e.Commands[i] = out
	}
	if needed := entryLevel(e.Commands); Level(pb.Version) != needed {
		return Entry{}, fmt.Errorf("the entry has version %d, but its commands require version %d", pb.Version, needed)
	}
	return e, nil
}

func checkVersion(what string, v uint32) error {
	switch {
	case v == 0:
		return fmt.Errorf("the %s has no version", what)
	case Level(v) > Newest:
		return fmt.Errorf("%w for %s version %d: it supports versions up to %d", errNewer, what, v, Newest)
	}
	return nil
}

func checkHeader(h txn.Header) error {
	switch {
	case h.Epoch == 0:
		return errors.New("missing epoch")
	case h.Time < 0 || h.Time > maxTime:
		return fmt.Errorf("time %d is outside the range 0 to %d", h.Time, maxTime)
	case h.Horizon < 0 || h.Horizon > h.Time:
		return fmt.Errorf("horizon %d is outside the range 0 to %d (the entry's time)", h.Horizon, h.Time)
	}
	return nil
}

func commandFromProto(pb *fsmpb.Command) (Command, error) {
	if err := known(pb); err != nil {
		return nil, err
	}
	switch kind := pb.Kind.(type) {
	case *fsmpb.Command_Lead:
		return named("lead", kind.Lead, leadFromProto)
	case *fsmpb.Command_Stage:
		return named("stage", kind.Stage, stageFromProto)
	case *fsmpb.Command_Label:
		return named("label", kind.Label, labelFromProto)
	case *fsmpb.Command_Enlist:
		return named("enlist", kind.Enlist, enlistFromProto)
	case *fsmpb.Command_Prepare:
		return named("prepare", kind.Prepare, prepareFromProto)
	case *fsmpb.Command_RecordVote:
		return named("record vote", kind.RecordVote, recordVoteFromProto)
	case *fsmpb.Command_SaveRecord:
		return named("save record", kind.SaveRecord, saveRecordFromProto)
	case *fsmpb.Command_Resend:
		return named("resend", kind.Resend, func(pb *fsmpb.SaveRecord) (txn.Resend, error) {
			c, err := saveRecordFromProto(pb)
			return txn.Resend(c), err
		})
	case *fsmpb.Command_Decide:
		return named("decide", kind.Decide, decideFromProto)
	case *fsmpb.Command_CommitBatch:
		return named("commit batch", kind.CommitBatch, commitBatchFromProto)
	case *fsmpb.Command_Presume:
		return named("presume", kind.Presume, presumeFromProto)
	case *fsmpb.Command_Arbitrate:
		return named("arbitrate", kind.Arbitrate, arbitrateFromProto)
	case *fsmpb.Command_Acknowledge:
		return named("acknowledge", kind.Acknowledge, acknowledgeFromProto)
	case *fsmpb.Command_PutParticipant:
		return named("put participant", kind.PutParticipant, putParticipantFromProto)
	case *fsmpb.Command_DeleteParticipant:
		return named("delete participant", kind.DeleteParticipant, deleteParticipantFromProto)
	case *fsmpb.Command_SetLineage:
		return named("set lineage", kind.SetLineage, setLineageFromProto)
	case *fsmpb.Command_SetPause:
		return named("set pause", kind.SetPause, setPauseFromProto)
	case *fsmpb.Command_ReportLoss:
		return named("report loss", kind.ReportLoss, reportLossFromProto)
	case *fsmpb.Command_Collect:
		return named("collect", kind.Collect, collectFromProto)
	case *fsmpb.Command_RaiseLevel:
		return named("raise level", kind.RaiseLevel, raiseLevelFromProto)
	case *fsmpb.Command_SetGroup:
		return named("set group", kind.SetGroup, setGroupFromProto)
	case *fsmpb.Command_Resolve:
		return named("resolve", kind.Resolve, resolveFromProto)
	case *fsmpb.Command_SetRetention:
		return named("set retention", kind.SetRetention, setRetentionFromProto)
	case *fsmpb.Command_AcceptKeys:
		return named("accept keys", kind.AcceptKeys, func(*fsmpb.AcceptKeys) (AcceptKeys, error) { return AcceptKeys{}, nil })
	case *fsmpb.Command_Adopt:
		return named("adopt", kind.Adopt, adoptFromProto)
	case *fsmpb.Command_AbortHeld:
		return named("abort held", kind.AbortHeld, abortHeldFromProto)
	case *fsmpb.Command_RecordAsked:
		return named("record asked", kind.RecordAsked, recordAskedFromProto)
	case *fsmpb.Command_ConfirmLog:
		return named("confirm log", kind.ConfirmLog, confirmLogFromProto)
	case *fsmpb.Command_ReportFinding:
		return named("report finding", kind.ReportFinding, reportFindingFromProto)
	case *fsmpb.Command_RecordUnfinished:
		return named("record unfinished", kind.RecordUnfinished, recordUnfinishedFromProto)
	case *fsmpb.Command_RecordScan:
		return named("record scan", kind.RecordScan, recordScanFromProto)
	case *fsmpb.Command_Dismiss:
		return named("dismiss", kind.Dismiss, dismissalFromProto)
	case *fsmpb.Command_Audited:
		return named("audited", kind.Audited, auditedFromProto)
	default:
		return nil, errors.New("missing command kind")
	}
}

// named decodes one kind of command and prefixes any error with the command's name.
func named[M proto.Message, C any](name string, pb M, decode func(M) (C, error)) (Command, error) {
	err := known(pb)
	if err == nil {
		var c C
		if c, err = decode(pb); err == nil {
			return c, nil
		}
	}
	return nil, fmt.Errorf("%s: %w", name, err)
}

// known returns an error if m has unknown fields.
func known(m proto.Message) error {
	if n := len(m.ProtoReflect().GetUnknown()); n != 0 {
		return fmt.Errorf("%d bytes of unknown fields in %s", n, m.ProtoReflect().Descriptor().Name())
	}
	return nil
}

func leadFromProto(pb *fsmpb.Lead) (Lead, error) {
	return Lead{Node: pb.Node, Cluster: pb.Cluster, Followed: pb.Followed}, cmp.Or(
		checkName("node", pb.Node), checkName("cluster", pb.Cluster))
}

func stageFromProto(pb *fsmpb.Stage) (c txn.Stage, err error) {
	c = txn.Stage{Interactive: pb.Interactive, Timeout: time.Duration(pb.Timeout), Secret: pb.Secret, Labels: txn.Labels(pb.Labels)}
	if c.ID, err = idFromProto(pb.Txid); err != nil {
		return c, err
	}
	if err := checkTimeout(c.Timeout); err != nil {
		return c, err
	}
	if c.Branches, err = newBranchesFromProto(pb.Branches); err != nil {
		return c, err
	}
	if c.Owner, err = ownerFromProto(pb.Owner); err != nil {
		return c, err
	}
	if c.Key, err = keyFromProto(pb.Key); err != nil {
		return c, err
	}
	if c.Abort, err = reasonFromProto(pb.Abort); err != nil {
		return c, err
	}
	return c, cmp.Or(c.Labels.Check(), checkStaged(c))
}

func labelFromProto(pb *fsmpb.Label) (c txn.Label, err error) {
	c.Labels = txn.Labels(pb.Labels)
	c.ID, err = idFromProto(pb.Txid)
	return c, cmp.Or(err, c.Labels.Check())
}

// checkStaged checks that a Stage's secret and branches suit its kind.
func checkStaged(c txn.Stage) error {
	for i := range c.Branches {
		switch b := &c.Branches[i]; {
		case b.External && !c.Interactive, b.Joined:
			return fmt.Errorf("branch %d: an external branch must be enlisted, not staged", i+1)
		case b.Vote != txn.VoteNone || b.Receipt != txn.ReceiptNone || b.Resolved != txn.Undecided || b.Record != "":
			return fmt.Errorf("branch %d: a new branch must not have a vote or a receipt", i+1)
		}
	}
	switch {
	case c.Abort != txn.Reason{} && (c.Key == "" || c.Interactive || len(c.Branches) > 0):
		return errors.New("a run that aborts its key must have a key and nothing else")
	case c.Abort != txn.Reason{} && c.Abort != txn.Reason{Code: txn.ReasonClient, Detail: c.Abort.Detail}:
		return errors.New("only a client can abort a key")
	case c.Secret == "":
		return nil
	case !c.Interactive:
		return errors.New("a one-shot transaction must not have a secret")
	}
	return txn.CheckSecret(c.Secret)
}

func ownerFromProto(name string) (txn.Owner, error) {
	if name == "" {
		return txn.Owner{}, nil
	}
	return txn.OwnerOf(name), checkName("owner", name)
}

func keyFromProto(key string) (string, error) {
	if key == "" {
		return "", nil
	}
	return key, txn.CheckKey(key)
}

func enlistFromProto(pb *fsmpb.Enlist) (c txn.Enlist, err error) {
	if c.ID, err = idFromProto(pb.Txid); err != nil {
		return c, err
	}
	if pb.Branch == nil {
		return c, errors.New("missing branch")
	}
	c.Branch, err = newBranchFromProto(pb.Branch)
	return c, err
}

func prepareFromProto(pb *fsmpb.Prepare) (c txn.Prepare, err error) {
	if c.ID, err = idFromProto(pb.Txid); err != nil {
		return c, err
	}
	if err := atMostBranches(len(pb.Votes), "votes"); err != nil {
		return c, err
	}
	if c.Value, err = valueFromProto(pb.Value); err != nil {
		return c, err
	}
	if c.Branches, err = branchesFromProto(pb.Branches, addedBranchFromProto); err != nil {
		return c, err
	}
	c.CommitBranches = int(pb.CommitBranches)
	if err := atMostBranches(c.CommitBranches, "branches"); err != nil {
		return c, err
	}
	size := 0
	for _, v := range pb.Votes {
		if size += len(v.Result); size > txn.MaxResults {
			return c, fmt.Errorf("the results exceed %d bytes", txn.MaxResults)
		}
		vote, err := voteFromProto(v)
		if err != nil {
			return c, err
		}
		c.Votes = append(c.Votes, vote)
	}
	return c, nil
}

func voteFromProto(pb *fsmpb.BranchVote) (txn.BranchVote, error) {
	n, err := branchNumber(pb.Branch)
	if err = cmp.Or(err, known(pb), checkVote(pb.Vote)); err != nil {
		return txn.BranchVote{}, fmt.Errorf("vote: %w", err)
	}
	if len(pb.Record) > txn.MaxRecord {
		return txn.BranchVote{}, fmt.Errorf("vote: a record of %d bytes exceeds the limit of %d", len(pb.Record), txn.MaxRecord)
	}
	result, err := resultFromProto(pb.Result)
	return txn.BranchVote{Branch: n, Vote: txn.Vote(pb.Vote), Result: result, Record: string(pb.Record)}, err
}

func recordVoteFromProto(pb *fsmpb.RecordVote) (txn.RecordVote, error) {
	id, err := idFromProto(pb.Txid)
	if err != nil {
		return txn.RecordVote{}, err
	}
	if vote := pb.Vote.GetVote(); vote != uint32(txn.VoteCommit) && vote != uint32(txn.VoteReadOnly) {
		return txn.RecordVote{}, fmt.Errorf("vote %d is neither commit nor read-only", vote)
	}
	if len(pb.Vote.GetRecord()) > 0 {
		return txn.RecordVote{}, errors.New("only the vote of an external branch can have a record")
	}
	v, err := voteFromProto(pb.Vote)
	return txn.RecordVote{ID: id, Branch: v.Branch, Vote: v.Vote, Result: v.Result}, err
}

func saveRecordFromProto(pb *fsmpb.SaveRecord) (c txn.SaveRecord, err error) {
	c = txn.SaveRecord{Record: string(pb.Record), Replaces: pb.Replaces}
	if c.ID, err = idFromProto(pb.Txid); err != nil {
		return c, err
	}
	if len(c.Record) > txn.MaxRecord {
		return c, fmt.Errorf("a record of %d bytes exceeds the limit of %d", len(c.Record), txn.MaxRecord)
	}
	c.Branch, err = branchNumber(pb.Branch)
	return c, err
}

func valueFromProto(b []byte) ([]byte, error) {
	switch {
	case len(b) == 0:
		return nil, nil
	case len(b) > txn.MaxValue:
		return nil, fmt.Errorf("a value of %d bytes exceeds the limit of %d", len(b), txn.MaxValue)
	}
	return b, nil
}

func decideFromProto(pb *fsmpb.Decide) (c txn.Decide, err error) {
	if c.ID, err = idFromProto(pb.Txid); err != nil {
		return c, err
	}
	if c.Decision, err = decisionFromProto(pb.Decision); err != nil {
		return c, err
	}
	if c.Reason, err = reasonFromProto(pb.Reason); err != nil {
		return c, err
	}
	if err := atMostBranches(len(pb.ReadOnly), "read-only branches"); err != nil {
		return c, err
	}
	for _, v := range pb.ReadOnly {
		n, err := branchNumber(v)
		if err != nil {
			return c, fmt.Errorf("read-only: %w", err)
		}
		c.ReadOnly = append(c.ReadOnly, n)
	}
	if c.Branches, err = newBranchesFromProto(pb.Branches); err != nil {
		return c, err
	}
	if c.Results, err = resultsFromProto(pb.Results); err != nil {
		return c, err
	}
	return c, checkDecision(c)
}

func resultsFromProto(pb []*fsmpb.BranchResult) (results []txn.BranchResult, err error) {
	if err := atMostBranches(len(pb), "results"); err != nil {
		return nil, err
	}
	for _, r := range pb {
		n, err := branchNumber(r.Branch)
		if err = cmp.Or(err, known(r)); err != nil {
			return nil, fmt.Errorf("result: %w", err)
		}
		result, err := resultFromProto(r.Result)
		if result == nil {
			return nil, cmp.Or(err, errors.New("empty result"))
		}
		results = append(results, txn.BranchResult{Branch: n, Result: result})
	}
	return results, nil
}

func resultFromProto(b []byte) ([]byte, error) {
	switch {
	case len(b) == 0:
		return nil, nil
	case len(b) > txn.MaxResult:
		return nil, fmt.Errorf("a result of %d bytes exceeds the limit of %d", len(b), txn.MaxResult)
	}
	return b, nil
}

func decisionFromProto(d uint32) (txn.Decision, error) {
	if d != uint32(txn.Commit) && d != uint32(txn.Abort) {
		return 0, fmt.Errorf("decision %d is neither commit nor abort", d)
	}
	return txn.Decision(d), nil
}

// checkDecision rejects fields that are not valid for the decision, such as a reason on a commit.
func checkDecision(c txn.Decide) error {
	switch {
	case c.Decision == txn.Commit && c.Reason != (txn.Reason{}):
		return errors.New("a commit must not have a reason")
	case c.Decision == txn.Commit && len(c.Branches) > 0:
		return errors.New("a commit must not add branches")
	case c.Decision == txn.Abort && c.Reason.Code == txn.ReasonNone:
		return errors.New("an abort requires a reason")
	case c.Reason.Final:
		return errors.New("only the state machine can mark an abort as final")
	case c.Reason.Code == txn.ReasonOperator:
		return errors.New("an operator's decision requires a different command")
	case c.Decision == txn.Abort && len(c.ReadOnly) > 0:
		return errors.New("an abort must not list read-only branches")
	case c.Decision == txn.Abort && len(c.Results) > 0:
		return errors.New("an abort must not have results")
	}
	return nil
}

func presumeFromProto(pb *fsmpb.Presume) (c txn.Presume, err error) {
	c.ID, err = idFromProto(pb.Txid)
	return c, err
}

func arbitrateFromProto(pb *fsmpb.Arbitrate) (c txn.Arbitrate, err error) {
	if c.ID, err = idFromProto(pb.Txid); err != nil {
		return c, err
	}
	if len(pb.Detail) > txn.MaxReasonDetail {
		return c, fmt.Errorf("a detail of %d bytes exceeds the limit of %d", len(pb.Detail), txn.MaxReasonDetail)
	}
	c.Detail = pb.Detail
	c.Decision, err = decisionFromProto(pb.Decision)
	return c, err
}

func acknowledgeFromProto(pb *fsmpb.Acknowledge) (c txn.Acknowledge, err error) {
	if c.ID, err = idFromProto(pb.Txid); err != nil {
		return c, err
	}
	if err := atMostBranches(len(pb.Receipts), "receipts"); err != nil {
		return c, err
	}
	for _, r := range pb.Receipts {
		n, err := branchNumber(r.Branch)
		if err = cmp.Or(err, known(r), checkReceipt(r.Receipt, txn.Unconfirmed)); err != nil {
			return c, fmt.Errorf("receipt: %w", err)
		}
		c.Receipts = append(c.Receipts, txn.BranchReceipt{Branch: n, Receipt: txn.Receipt(r.Receipt)})
	}
	return c, nil
}

func resolveFromProto(pb *fsmpb.Resolve) (c txn.Resolve, err error) {
	if c.ID, err = idFromProto(pb.Txid); err != nil {
		return c, err
	}
	if c.As = txn.Decision(pb.As); pb.As < uint32(txn.Commit) || pb.As > uint32(txn.Abort) {
		return c, fmt.Errorf("invalid resolution %d", pb.As)
	}
	c.Branch, err = branchNumber(pb.Branch)
	return c, err
}

func putParticipantFromProto(pb *fsmpb.PutParticipant) (PutParticipant, error) {
	p := Participant{Name: pb.Name, Driver: pb.Driver, Config: pb.Config, Identity: pb.Identity, Mode: txn.Mode(pb.Mode)}
	return PutParticipant{Participant: p, Replaces: pb.Replaces}, cmp.Or(checkMode(pb.Mode), checkParticipant(p))
}

func deleteParticipantFromProto(pb *fsmpb.DeleteParticipant) (DeleteParticipant, error) {
	return DeleteParticipant{Name: pb.Name}, checkName("participant", pb.Name)
}

func collectFromProto(pb *fsmpb.Collect) (Collect, error) {
	if pb.Limit < 1 || pb.Limit > MaxCollect {
		return Collect{}, fmt.Errorf("limit %d is outside the range 1 to %d", pb.Limit, MaxCollect)
	}
	if pb.Retention < 0 {
		return Collect{}, fmt.Errorf("retention %s is negative", time.Duration(pb.Retention))
	}
	return Collect{Limit: int(pb.Limit), Retention: time.Duration(pb.Retention)}, nil
}

func raiseLevelFromProto(pb *fsmpb.RaiseLevel) (RaiseLevel, error) {
	if level := Level(pb.Level); level <= levelFirst || level > Newest {
		return RaiseLevel{}, fmt.Errorf("level %d is outside the range %d to %d", level, levelFirst+1, Newest)
	}
	return RaiseLevel{Level: Level(pb.Level)}, nil
}

func reasonFromProto(pb *fsmpb.Reason) (txn.Reason, error) {
	if pb == nil {
		return txn.Reason{}, nil
	}
	if err := known(pb); err != nil {
		return txn.Reason{}, err
	}
	switch {
	case pb.Code < uint32(txn.ReasonVote) || pb.Code > uint32(txn.ReasonOperator):
		return txn.Reason{}, fmt.Errorf("reason code %d is unknown", pb.Code)
	case pb.Branch > txn.MaxBranches:
		return txn.Reason{}, fmt.Errorf("reason: branch %d exceeds the limit of %d", pb.Branch, txn.MaxBranches)
	case len(pb.Detail) > txn.MaxReasonDetail:
		return txn.Reason{}, fmt.Errorf("reason: a detail of %d bytes exceeds the limit of %d", len(pb.Detail), txn.MaxReasonDetail)
	case len(pb.Values) > txn.MaxResult:
		return txn.Reason{}, fmt.Errorf("reason: values of %d bytes exceed the limit of %d", len(pb.Values), txn.MaxResult)
	}
	return txn.Reason{
		Code: txn.ReasonCode(pb.Code), Branch: int(pb.Branch), Detail: pb.Detail, Retry: pb.Retry,
		Values: string(pb.Values), Final: pb.Final,
	}, nil
}

func idFromProto(b []byte) (id txn.TxID, err error) {
	if len(b) != len(id) {
		return id, fmt.Errorf("%w: got %d bytes, expected %d", txn.ErrMalformedTxID, len(b), len(id))
	}
	copy(id[:], b)
	return id, id.Validate()
}

func branchNumber(n uint32) (int, error) {
	if n < 1 || n > txn.MaxBranches {
		return 0, fmt.Errorf("branch number %d is outside the range 1 to %d", n, txn.MaxBranches)
	}
	return int(n), nil
}

func atMostBranches(n int, what string) error {
	if n > txn.MaxBranches {
		return fmt.Errorf("%d %s exceed the limit of %d", n, what, txn.MaxBranches)
	}
	return nil
}

func checkVote(v uint32) error {
	if v > uint32(txn.VoteAbort) {
		return fmt.Errorf("vote %d is unknown", v)
	}
	return nil
}

func checkReceipt(r uint32, highest txn.Receipt) error {
	if r > uint32(highest) {
		return fmt.Errorf("receipt %d is unknown", r)
	}
	return nil
}

func checkResolved(d uint32) error {
	if d > uint32(txn.Abort) {
		return fmt.Errorf("resolution %d is unknown", d)
	}
	return nil
}

func checkMode(m uint32) error {
	if m > uint32(txn.Deferred) {
		return fmt.Errorf("mode %d is unknown", m)
	}
	return nil
}

func checkTimeout(d time.Duration) error {
	if d < 0 || d > MaxTimeout {
		return fmt.Errorf("timeout %s is outside the range 0 to %s", d, MaxTimeout)
	}
	return nil
}

func checkParticipant(p Participant) error {
	if len(p.Config) > MaxConfigBytes {
		return fmt.Errorf("a configuration of %d bytes exceeds the limit of %d", len(p.Config), MaxConfigBytes)
	}
	if p.Identity != "" {
		if err := checkName("resource", p.Identity); err != nil {
			return err
		}
	}
	return cmp.Or(checkName("participant", p.Name), checkName("driver", p.Driver))
}

func checkName(what, s string) error {
	if s == "" || len(s) > MaxNameBytes || !utf8.ValidString(s) {
		return fmt.Errorf("a %s name must be 1 to %d bytes of valid UTF-8, got %d bytes", what, MaxNameBytes, len(s))
	}
	return nil
}
