package auth

import (
	"iter"
	"maps"
	"slices"
	"strings"

	healthv1 "google.golang.org/grpc/health/grpc_health_v1"
	reflectionv1 "google.golang.org/grpc/reflection/grpc_reflection_v1"
	reflectionv1alpha "google.golang.org/grpc/reflection/grpc_reflection_v1alpha"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/certs"
)

// This file defines which roles may call each method, over gRPC and HTTP alike. A method without an
// entry is denied to every caller, and a test uses the service descriptors to find such methods.
// transport/ownership.go further restricts which transactions a caller can access, and scoperules.go what
// limited readers and operators can do.

// roles lists the roles that may call a method. A forwarded call is checked against the original
// caller's role, not the node's.
type roles []certs.Role

// anyone marks a method that needs no identity.
var anyone = roles{"anyone"}

var (
	users     = roles{certs.Client, certs.Operator}
	observers = roles{certs.Client, certs.Operator, certs.Reader}
	monitors  = roles{certs.Operator, certs.Reader}
	operators = roles{certs.Operator}
	everyone  = roles(certs.Roles)
)

// methodRoles maps each full gRPC method name to the roles that may call it.
var methodRoles = map[string]roles{
	decreev1.Transactions_Submit_FullMethodName:     users,
	decreev1.Transactions_SubmitMany_FullMethodName: {certs.Client, certs.Operator, certs.Node}, // Each submission is also checked as a Submit.
	decreev1.Transactions_Begin_FullMethodName:      users,
	decreev1.Transactions_Enlist_FullMethodName:     users,
	decreev1.Transactions_Commit_FullMethodName:     users,
	decreev1.Transactions_Abort_FullMethodName:      users,
	decreev1.Transactions_Inquire_FullMethodName:    {certs.Client, certs.Operator, certs.Participant},
	decreev1.Transactions_Get_FullMethodName:        observers,
	decreev1.Transactions_List_FullMethodName:       observers,
	decreev1.Transactions_Watch_FullMethodName:      observers,
	decreev1.Timelines_GetTimeline_FullMethodName:   observers,
	decreev1.Verdicts_ListVerdicts_FullMethodName:   observers,

	decreev1.XA_RecoverBranches_FullMethodName:     users,
	decreev1.XA_AcknowledgeBranches_FullMethodName: users,

	// An export holds back vacuum for as long as it is open.
	decreev1.Reads_Read_FullMethodName:     users,
	decreev1.Reads_Export_FullMethodName:   operators,
	decreev1.Dumps_EndPause_FullMethodName: operators,

	decreev1.Live_Look_FullMethodName:         monitors,
	decreev1.Live_WatchCluster_FullMethodName: monitors,

	// A registration reveals statements, addresses and file names.
	decreev1.Participants_Put_FullMethodName:    operators,
	decreev1.Participants_Get_FullMethodName:    monitors,
	decreev1.Participants_List_FullMethodName:   monitors,
	decreev1.Participants_Delete_FullMethodName: operators,
	decreev1.Participants_Check_FullMethodName:  operators,

	decreev1.Commits_Verify_FullMethodName:         operators,
	decreev1.Failovers_AcceptServer_FullMethodName: operators,
	decreev1.Maintenance_Pause_FullMethodName:      operators,
	decreev1.Maintenance_Resume_FullMethodName:     operators,

	decreev1.Cluster_Status_FullMethodName:             everyone,
	decreev1.Cluster_AddNode_FullMethodName:            operators,
	decreev1.Cluster_RemoveNode_FullMethodName:         operators,
	decreev1.Cluster_TransferLeadership_FullMethodName: operators,
	decreev1.Groups_SetGroup_FullMethodName:            operators,

	decreev1.Operations_ListAudit_FullMethodName:     monitors,
	decreev1.Operations_ExamineBranch_FullMethodName: operators,
	decreev1.Operations_ResolveBranch_FullMethodName: operators,
	decreev1.Keys_AcceptKeys_FullMethodName:          operators,

	// Readers see errors, as they do in a transaction, but not payloads.
	decreev1.Deliveries_ListDeliveries_FullMethodName:   monitors,
	decreev1.Deliveries_GetDelivery_FullMethodName:      operators,
	decreev1.Deliveries_UpdateDeliveries_FullMethodName: operators,

	// A snapshot contains payloads, and unresolved transactions can belong to any client.
	decreev1.Snapshots_Save_FullMethodName:            operators,
	decreev1.Unresolved_ListUnresolved_FullMethodName: operators,
	decreev1.Unresolved_GetEvidence_FullMethodName:    operators,
	decreev1.Unresolved_Decide_FullMethodName:         operators,

	decreev1.Recovery_GetRecovery_FullMethodName:          operators,
	decreev1.Recovery_ListRecoveredCommits_FullMethodName: operators,
	decreev1.Recovery_Dismiss_FullMethodName:              operators,

	// Load balancers and probes have no identity. A health check reveals only whether the node is
	// serving and whether it is the leader.
	healthv1.Health_Check_FullMethodName: anyone,
	healthv1.Health_Watch_FullMethodName: anyone,
	healthv1.Health_List_FullMethodName:  anyone,

	reflectionv1.ServerReflection_ServerReflectionInfo_FullMethodName:      everyone,
	reflectionv1alpha.ServerReflection_ServerReflectionInfo_FullMethodName: everyone,
}

// Methods returns the full name of every method that some caller may call.
func Methods() iter.Seq[string] { return maps.Keys(methodRoles) }

// MayCall reports whether a role is listed for a method. It is false if the method is public.
func MayCall(r certs.Role, method string) bool { return methodRoles[method].has(r) }

// IsPublic reports whether a method needs no identity.
func IsPublic(method string) bool { return methodRoles[method].open() }

func (rs roles) has(r certs.Role) bool { return slices.Contains(rs, r) }

// open reports whether a method needs no identity.
func (rs roles) open() bool { return len(rs) == 1 && rs[0] == anyone[0] }

func (rs roles) String() string {
	names := make([]string, len(rs))
	for i, r := range rs {
		names[i] = string(r)
	}
	return strings.Join(names, " or ")
}
