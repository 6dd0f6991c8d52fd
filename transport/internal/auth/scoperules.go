package auth

import (
	"context"
	"slices"
	"strings"

	"github.com/decree-tx/decree/fsm/txn"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/internal/apireq"
)

// scopeRule says how a method treats a caller with a scope.
type scopeRule struct {
	denied bool
	check  func(sc *Scope, ctx context.Context, request any) error // may be nil
	filter func(sc *Scope, response any) error                     // may be nil
}

var (
	// clusterWide marks a method that affects or reveals the participants of others.
	clusterWide = scopeRule{denied: true}
	// likeClient marks a method for which checkGrant is enough.
	likeClient = scopeRule{}
	// inHandler marks a method whose handler applies Guard.ScopeOf.
	inHandler = scopeRule{}
	// byName marks a method whose request names one participant.
	byName = scopeRule{check: checks(func(sc *Scope, _ context.Context, r interface{ GetName() string }) error {
		return sc.CheckParticipants(r.GetName())
	})}
)

// scopeRules has a rule for each method of decree's API. A method without one is denied, and fails a test.
var scopeRules = map[string]scopeRule{
	decreev1.Transactions_Submit_FullMethodName:     likeClient,
	decreev1.Transactions_SubmitMany_FullMethodName: likeClient,
	decreev1.Transactions_Begin_FullMethodName:      likeClient,
	decreev1.Transactions_Enlist_FullMethodName:     {check: checks((*Scope).checkEnlist)},
	decreev1.Transactions_Commit_FullMethodName:     {check: checks((*Scope).checkOwned)},
	decreev1.Transactions_Abort_FullMethodName:      {check: checks((*Scope).checkAbort), filter: filters((*Scope).filterResult)},
	decreev1.Transactions_Inquire_FullMethodName:    {check: checks((*Scope).checkInquire), filter: filters((*Scope).filterResult)},
	decreev1.Transactions_Get_FullMethodName:        {filter: (*Scope).filterTransaction},
	decreev1.Transactions_List_FullMethodName:       {filter: filters((*Scope).filterList)},
	decreev1.Transactions_Watch_FullMethodName:      {filter: (*Scope).filterTransaction},
	decreev1.Timelines_GetTimeline_FullMethodName:   inHandler,
	decreev1.Verdicts_ListVerdicts_FullMethodName:   inHandler,

	decreev1.XA_RecoverBranches_FullMethodName:     likeClient,
	decreev1.XA_AcknowledgeBranches_FullMethodName: likeClient,

	decreev1.Reads_Read_FullMethodName:     {filter: filters((*Scope).filterDamaged)},
	decreev1.Reads_Export_FullMethodName:   {check: checks((*Scope).checkExport), filter: filters((*Scope).filterDamaged)},
	decreev1.Dumps_EndPause_FullMethodName: clusterWide,

	decreev1.Live_Look_FullMethodName:         inHandler,
	decreev1.Live_WatchCluster_FullMethodName: inHandler,

	// A registration can refer to any secret or file on the nodes, and send it to any address.
	decreev1.Participants_Put_FullMethodName:    clusterWide,
	decreev1.Participants_Delete_FullMethodName: clusterWide,
	decreev1.Participants_Get_FullMethodName:    byName,
	decreev1.Participants_List_FullMethodName:   {filter: filters((*Scope).filterParticipants)},
	decreev1.Participants_Check_FullMethodName:  byName,

	decreev1.Commits_Verify_FullMethodName:         byName,
	decreev1.Failovers_AcceptServer_FullMethodName: byName,
	decreev1.Maintenance_Pause_FullMethodName:      byName,
	decreev1.Maintenance_Resume_FullMethodName:     byName,

	decreev1.Cluster_Status_FullMethodName:             inHandler,
	decreev1.Cluster_AddNode_FullMethodName:            clusterWide,
	decreev1.Cluster_RemoveNode_FullMethodName:         clusterWide,
	decreev1.Cluster_TransferLeadership_FullMethodName: clusterWide,
	decreev1.Groups_SetGroup_FullMethodName:            clusterWide,

	decreev1.Operations_ListAudit_FullMethodName:     inHandler,
	decreev1.Operations_ExamineBranch_FullMethodName: {check: checks((*Scope).checkBranch), filter: (*Scope).filterTransaction},
	decreev1.Operations_ResolveBranch_FullMethodName: {check: checks((*Scope).checkBranch), filter: (*Scope).filterTransaction},
	decreev1.Keys_AcceptKeys_FullMethodName:          clusterWide,

	decreev1.Deliveries_ListDeliveries_FullMethodName:   inHandler,
	decreev1.Deliveries_GetDelivery_FullMethodName:      {check: checks((*Scope).checkBranch)},
	decreev1.Deliveries_UpdateDeliveries_FullMethodName: {check: checks((*Scope).checkDeliveries)},

	// An unresolved transaction may have branches that the cluster does not know.
	decreev1.Unresolved_ListUnresolved_FullMethodName: clusterWide,
	decreev1.Unresolved_GetEvidence_FullMethodName:    clusterWide,
	decreev1.Unresolved_Decide_FullMethodName:         clusterWide,

	decreev1.Recovery_GetRecovery_FullMethodName:          clusterWide,
	decreev1.Recovery_ListRecoveredCommits_FullMethodName: clusterWide,
	decreev1.Recovery_Dismiss_FullMethodName:              clusterWide,
	decreev1.Snapshots_Save_FullMethodName:                clusterWide,
}

func checks[R any](f func(*Scope, context.Context, R) error) func(*Scope, context.Context, any) error {
	return func(sc *Scope, ctx context.Context, request any) error { return f(sc, ctx, request.(R)) }
}

func filters[R any](f func(*Scope, R)) func(*Scope, any) error {
	return func(sc *Scope, response any) error {
		f(sc, response.(R))
		return nil
	}
}

// checkMethod returns an error if the scope allows no call of a method. gRPC's own services need no rule.
func (sc *Scope) checkMethod(method string) error {
	if sc == nil || strings.HasPrefix(method, "/grpc.") {
		return nil
	}
	if rule, ok := scopeRules[method]; !ok || rule.denied {
		return sc.deny("call %s, which concerns the whole cluster", strings.TrimPrefix(method, "/decree.v1."))
	}
	return nil
}

// checkRequest returns an error if a request is outside the scope. It may narrow the request.
func (sc *Scope) checkRequest(ctx context.Context, method string, request any) error {
	if err := sc.checkMethod(method); sc == nil || err != nil || scopeRules[method].check == nil {
		return err
	}
	return scopeRules[method].check(sc, ctx, request)
}

// filterResponse removes the data outside the scope from a response. After an error, it must not be sent.
func (sc *Scope) filterResponse(method string, response any) error {
	if err := sc.checkMethod(method); sc == nil || err != nil || scopeRules[method].filter == nil {
		return err
	}
	return scopeRules[method].filter(sc, response)
}

// CheckParticipants returns an error unless the scope has all of the participants.
func (sc *Scope) CheckParticipants(names ...string) error {
	if i := slices.IndexFunc(names, sc.Lacks); i >= 0 {
		return sc.deny("access the participant %.64q", names[i])
	}
	return nil
}

// checkExport allows only PostgreSQL snapshots, because a dump of MySQL pauses every participant on its server.
func (sc *Scope) checkExport(_ context.Context, r *decreev1.ExportRequest) error {
	for _, name := range r.GetParticipants() {
		if p, _ := sc.guard.cfg.Machine.Participant(name); sc.Has(name) && p.Driver == "mysql" {
			return sc.deny("dump %s, which pauses every participant on its server", name)
		}
	}
	r.MaxPause = nil // The leader may have a newer registration.
	return sc.CheckParticipants(r.GetParticipants()...)
}

// branchRequest names one branch of a transaction.
type branchRequest interface {
	GetTxid() string
	GetBranch() uint32
}

func (sc *Scope) checkBranch(ctx context.Context, r branchRequest) error {
	t, err := sc.find(ctx, r.GetTxid())
	if err == nil && sc.Lacks(participantAt(t, r.GetBranch())) {
		return sc.deny("access branch %d of %s, which is unknown or at another participant", r.GetBranch(), r.GetTxid())
	}
	return err
}

func (sc *Scope) checkDeliveries(ctx context.Context, r *decreev1.UpdateDeliveriesRequest) error {
	if err := sc.guard.cfg.CheckDeliveries(r); err != nil { // This bounds the number of lookups.
		return err
	}
	for _, ref := range r.GetDeliveries() {
		if err := sc.checkBranch(ctx, ref); err != nil {
			return err
		}
	}
	return nil
}

// checkOwned allows the caller's own transactions. One that is not in the log yet needs its Begin
// request, which the leader rejects if the txid has another owner.
func (sc *Scope) checkOwned(ctx context.Context, r apireq.Continuing) error {
	t, err := sc.find(ctx, r.GetTxid())
	if err != nil || sc.owns(t) || t == nil && r.GetBegin() != nil {
		return err
	}
	return sc.deny("act as the owner of %s, which it did not begin", r.GetTxid())
}

func (sc *Scope) checkEnlist(ctx context.Context, r *decreev1.EnlistRequest) error {
	if r.GetSecret() != "" {
		return nil // The secret replaces the caller's role.
	}
	return sc.checkOwned(ctx, r)
}

func (sc *Scope) checkAbort(ctx context.Context, r *decreev1.AbortRequest) error {
	switch {
	case apireq.NamesKey(r):
		return sc.checkKey(r)
	case r.GetSecret() != "":
		return nil
	case r.GetBegin() != nil:
		return sc.checkOwned(ctx, r)
	}
	return sc.checkSubject(ctx, "abort", r.GetTxid(), sc.mayAbort)
}

func (sc *Scope) checkInquire(ctx context.Context, r *decreev1.InquireRequest) error {
	if apireq.NamesKey(r) {
		return sc.checkKey(r)
	}
	return sc.checkSubject(ctx, "inquire about", r.GetTxid(), sc.seesPart)
}

// checkSubject also denies an unknown txid, because another team may be about to log it.
func (sc *Scope) checkSubject(ctx context.Context, action, txid string, allowed func(*decreev1.Transaction) bool) error {
	t, err := sc.find(ctx, txid)
	switch {
	case err != nil || sc.owns(t):
		return err
	case !allowed(t):
		return sc.deny("%s %s, which is unknown or has branches at other participants", action, txid)
	}
	sc.subject = t
	return nil
}

// checkKey allows only the caller's own keys, because the next run of a key can have any
// participants. The request must name the owner: otherwise the leader would list the key's other users.
func (sc *Scope) checkKey(r apireq.KeyQuery) error {
	unowned := func(t *txn.Transaction) bool { return !t.Owner.Known() }
	if r.GetOwner() != sc.who.String() || slices.ContainsFunc(sc.guard.cfg.Machine.LastRuns(r.GetKey()), unowned) {
		return sc.deny("act on a key unless it names itself as the owner, as in --owner %s (a txid works for other transactions)", sc.who)
	}
	return nil
}
