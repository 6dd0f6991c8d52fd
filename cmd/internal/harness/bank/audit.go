package bank

import (
	"context"
	"maps"
	"slices"

	"github.com/decree-tx/decree/cmd/internal/harness/testcluster"
	"github.com/decree-tx/decree/participants"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

// NodeView is what one node tells of every transaction that it knows.
type NodeView struct {
	Node         string
	Transactions map[string]*decreev1.Transaction
}

// readNode lists what a node has applied. It answers from its own state.
func readNode(ctx context.Context, c *testcluster.Cluster, n *testcluster.Node) (NodeView, error) {
	one, err := c.DialNode(n)
	if err != nil {
		return NodeView{}, err
	}
	defer one.Close()
	view := NodeView{Node: n.Name(), Transactions: map[string]*decreev1.Transaction{}}
	for t, err := range one.List(ctx, client.Filter{}) {
		if err != nil {
			return NodeView{}, err
		}
		view.Transactions[t.GetTxid()] = t
	}
	return view, nil
}

// Audit is what an audit of a bank at rest found, by what it looked at.
type Audit struct {
	Answers  Findings // what clients were told
	Nodes    Findings // what nodes tell of every transaction
	Damage   Findings // branches that went against their decisions, as nodes tell
	Branches Findings // what participants hold of every transaction
	Prepared Findings // what participants still hold prepared
	Money    Findings // every account, and the sum
}

// Audit holds everything against everything else. Refusals are what a ledger tells of
// those.
func (e Evidence) Audit(refusals []string) Audit {
	answers := auditAnswers(e.Entries)
	answers.Add(auditRefusals(refusals))
	return Audit{
		Answers: answers, Nodes: auditNodes(e.Entries, e.Nodes), Damage: auditDamage(e.Nodes),
		Branches: auditBranches(e.Nodes[0], e.Contents), Prepared: e.Prepared, Money: auditMoney(e.Entries, e.Nodes[0], e.Contents, e.Total),
	}
}

// All is everything that was found.
func (a Audit) All() (all Findings) {
	for _, found := range []Findings{a.Answers, a.Nodes, a.Damage, a.Branches, a.Prepared, a.Money} {
		all.Add(found)
	}
	return all
}

// auditAnswers holds the answers against what had to come.
func auditAnswers(entries []Entry) Findings {
	var f Findings
	for _, e := range entries {
		if complaint := e.Check(); complaint != "" {
			f.Note("%s", complaint)
		}
	}
	return f
}

// auditRefusals finds every refusal to a client who interfered with an order: nobody may
// be refused.
func auditRefusals(refusals []string) Findings {
	var f Findings
	for _, text := range refusals {
		f.Note("%s", text)
	}
	return f
}

// auditNodes holds every node's view against the ledger and against the first
// node's: the same transactions, all finished, each with the outcome that the
// client was told (rule R1).
func auditNodes(entries []Entry, views []NodeView) Findings {
	var f Findings
	ordered := map[string]bool{}
	for _, e := range entries {
		ordered[e.TxID] = true
	}
	for _, view := range views {
		for _, e := range entries {
			auditTransaction(&f, view.Node, e, view.Transactions[e.TxID])
		}
		for txid, t := range view.Transactions {
			if !ordered[txid] {
				f.Note("%s has %s, which no client submitted", view.Node, txid)
			} else if other := views[0].Transactions[txid]; other.GetState() != t.GetState() {
				f.Note("%s has %s as %s, but %s has it as %s", view.Node, txid, t.GetState(), views[0].Node, other.GetState())
			}
		}
	}
	return f
}

func auditTransaction(f *Findings, node string, e Entry, t *decreev1.Transaction) {
	want := decreev1.State_STATE_ABORTED
	if e.Committed() {
		want = decreev1.State_STATE_COMMITTED
	}
	switch {
	case e.Err != nil:
		// auditAnswers reports it: there is no answer to compare with.
	case t == nil:
		f.Note("%s has no record of %s, which is %s", node, e.TxID, e.Result.Outcome)
	case t.GetState() != want:
		f.Note("%s has %s as %s, but the client received %s", node, e.TxID, t.GetState(), e.Result.Outcome)
	case t.GetDamage() != decreev1.Receipt_RECEIPT_UNSPECIFIED:
		f.Note("%s has %s as damaged: %s", node, e.TxID, t.GetDamage())
	}
}

// auditDamage holds that no branch went against its decision, as each node tells
// of every transaction (rules R7 and R9).
func auditDamage(views []NodeView) Findings {
	var f Findings
	for _, view := range views {
		for _, txid := range slices.Sorted(maps.Keys(view.Transactions)) {
			if damage := view.Transactions[txid].GetDamage(); damage != decreev1.Receipt_RECEIPT_UNSPECIFIED {
				f.Note("%s has %s as damaged: %s", view.Node, txid, damage)
			}
		}
	}
	return f
}

// auditBranches holds what the resources themselves show against the log, as one
// node tells it: each branch committed where its transaction is, and nowhere else;
// none left prepared; and nothing there that the log does not know (rules R1, R2,
// R7 and R9).
func auditBranches(log NodeView, contents []Contents) Findings {
	var f Findings
	for _, c := range contents {
		for _, name := range c.Foreign {
			f.Note("%s holds %s, which does not belong to the cluster", c.Participant, name)
		}
		for _, txid := range slices.Sorted(maps.Keys(log.Transactions)) {
			for _, branch := range log.Transactions[txid].GetBranches() {
				if branch.GetParticipant() == c.Participant {
					auditBranch(&f, c, log.Transactions[txid], branch)
				}
			}
		}
		auditUnknown(&f, c, log)
	}
	return f
}

func auditBranch(f *Findings, c Contents, t *decreev1.Transaction, branch *decreev1.Branch) {
	status := c.Branches[Branch{t.GetTxid(), int(branch.GetNumber())}]
	committed := t.GetState() == decreev1.State_STATE_COMMITTED
	switch {
	case status == participants.StatusPrepared:
		f.Note("%s still holds %s prepared", c.Participant, t.GetTxid())
	case branch.GetVote() == decreev1.Vote_VOTE_READ_ONLY:
		// It changed nothing and was told nothing.
	case committed && status != participants.StatusCommitted:
		f.Note("%s has %s as %s, which is committed", c.Participant, t.GetTxid(), status)
	case !committed && status == participants.StatusCommitted:
		f.Note("%s has committed %s, which is aborted", c.Participant, t.GetTxid())
	}
}

// auditUnknown looks for branches that the log does not have. The tombstone of an
// aborted transaction may be one: it was fenced before its branches were known.
func auditUnknown(f *Findings, c Contents, log NodeView) {
	for branch, status := range c.Branches {
		t := log.Transactions[branch.TxID]
		known := slices.ContainsFunc(t.GetBranches(), func(o *decreev1.Branch) bool {
			return int(o.GetNumber()) == branch.Number && o.GetParticipant() == c.Participant
		})
		tombstone := status == participants.StatusAborted && t.GetState() == decreev1.State_STATE_ABORTED
		if !known && !tombstone {
			f.Note("%s holds branch %d of %s as %s, but the log has no record of it", c.Participant, branch.Number, branch.TxID, status)
		}
	}
}

// auditPrepared holds that a resource at rest holds nothing prepared, by what its
// Office.Prepared answered.
func auditPrepared(participant string, held []Branch, err error) Findings {
	var f Findings
	if err != nil {
		f.Note("%s: cannot list prepared branches: %v", participant, err)
	}
	for _, b := range held {
		f.Note("%s still holds %s prepared", participant, b)
	}
	return f
}

// auditMoney holds every account against what the committed orders make it, and
// the whole against what there was at first. Of an order that its client knows no
// outcome of, the log tells.
func auditMoney(entries []Entry, log NodeView, contents []Contents, total int64) Findings {
	var f Findings
	want := map[Account]int64{}
	for _, e := range entries {
		committed := e.Committed()
		if e.Err != nil {
			committed = log.Transactions[e.TxID].GetState() == decreev1.State_STATE_COMMITTED
		}
		if !committed {
			continue
		}
		for _, m := range e.Moves {
			want[m.Account] += m.Amount
		}
	}
	var sum int64
	for _, c := range contents {
		for name, balance := range c.Balances {
			account := Account{c.Participant, name}
			sum += balance
			if balance != want[account] {
				f.Note("%s holds %d, but the committed transfers add up to %d", account, balance, want[account])
			}
			if balance < 0 {
				f.Note("%s is overdrawn: its balance is %d", account, balance)
			}
			delete(want, account)
		}
	}
	for account, balance := range want {
		if balance != 0 {
			f.Note("%s is missing; the committed transfers add up to %d", account, balance)
		}
	}
	if sum != total {
		f.Note("the total balance is %d, but it started at %d", sum, total)
	}
	return f
}

// AuditPosted holds what an office shows while transfers run against itself and against
// the answers: every account is what the branches posted there make it, what a client was
// told to be aborted is not posted, and what it was told to be delivered before the office
// was read is. before are the entries before that, and after and running what the ledger
// had after it.
func AuditPosted(before, after []Entry, running []Order, c Contents) Findings {
	var f Findings
	orders := map[string]Order{}
	for _, o := range running {
		orders[o.TxID] = o
	}
	for _, e := range after {
		orders[e.TxID] = e.Order
		if e.Err == nil && !e.Committed() && c.posted(e.Order) {
			f.Note("%s has committed %s, which was reported to its client as aborted", c.Participant, e.TxID)
		}
	}
	for _, e := range before {
		if e.Committed() && e.Result.Delivered && slices.Contains(e.Participants(), c.Participant) && !c.posted(e.Order) {
			f.Note("%s does not show %s, which was already committed and delivered", c.Participant, e.TxID)
		}
	}
	want := map[string]int64{}
	for branch, status := range c.Branches {
		if status != participants.StatusCommitted {
			continue
		}
		o, ok := orders[branch.TxID]
		if !ok {
			f.Note("%s has committed %s, which no client submitted", c.Participant, branch.TxID)
		}
		for _, m := range o.at(c.Participant) {
			want[m.Account.Name] += m.Amount
		}
	}
	for account := range want {
		if _, ok := c.Balances[account]; !ok {
			f.Note("%s/%s is missing; its postings add up to %d", c.Participant, account, want[account])
		}
	}
	for account, balance := range c.Balances {
		if balance != want[account] {
			f.Note("%s/%s holds %d, but its postings add up to %d", c.Participant, account, balance, want[account])
		}
	}
	return f
}

// posted reports whether the order's branch shows as committed.
func (c Contents) posted(o Order) bool {
	number := 1 + slices.Index(o.Participants(), c.Participant)
	return c.Branches[Branch{o.TxID, number}] == participants.StatusCommitted
}
