package transport

import (
	"context"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/transport/certs"
	"github.com/decree-tx/decree/transport/internal/auth"
)

// permissions deliberately repeats internal/auth/roles.go, so that a change of permissions has to be made twice.
// The letters are c for client, p for participant, o for operator, r for reader, n for node, and -
// for a caller without an identity.
var permissions = []struct {
	rpc     string // empty for routes that call no RPC
	allowed string
	routes  []string
}{
	{"decree.v1.Transactions/Submit", "co", []string{"POST /v1/transactions"}},
	{"decree.v1.Transactions/SubmitMany", "con", nil},
	{"decree.v1.Transactions/Begin", "co", []string{"POST /v1/transactions:begin"}},
	{"decree.v1.Transactions/Enlist", "co", []string{"POST /v1/transactions/{txid}:enlist"}},
	{"decree.v1.Transactions/Commit", "co", []string{"POST /v1/transactions/{txid}:commit"}},
	{"decree.v1.Transactions/Abort", "co", []string{"POST /v1/transactions/{txid}:abort", "POST /v1/transactions:abort"}},
	{"decree.v1.Transactions/Inquire", "cpo", []string{"POST /v1/transactions/{txid}:inquire", "POST /v1/transactions:inquire"}},
	{"decree.v1.Transactions/Get", "cor", []string{"GET /v1/transactions/{txid}"}},
	{"decree.v1.Transactions/List", "cor", []string{"GET /v1/transactions"}},
	{"decree.v1.Transactions/Watch", "cor", []string{"GET /v1/transactions:watch"}},
	{"decree.v1.XA/RecoverBranches", "co", []string{"POST /v1/xa/{participant}:recover"}},
	{"decree.v1.XA/AcknowledgeBranches", "co", []string{"POST /v1/xa/{participant}:acknowledge"}},
	{"decree.v1.Timelines/GetTimeline", "cor", []string{"GET /v1/transactions/{txid}/timeline"}},
	{"decree.v1.Verdicts/ListVerdicts", "cor", []string{"GET /v1/verdicts"}},

	{"decree.v1.Reads/Read", "co", []string{"POST /v1/reads"}},
	{"decree.v1.Reads/Export", "o", nil},
	{"decree.v1.Dumps/EndPause", "o", nil},

	{"decree.v1.Live/Look", "or", []string{"GET /v1/live"}},
	{"decree.v1.Operations/ExamineBranch", "o", []string{"POST /v1/transactions/{txid}/branches/{branch}:examine"}},
	{"decree.v1.Operations/ResolveBranch", "o", []string{"POST /v1/transactions/{txid}/branches/{branch}:resolve"}},
	{"decree.v1.Operations/ListAudit", "or", []string{"GET /v1/audit"}},
	{"decree.v1.Keys/AcceptKeys", "o", nil},
	{"decree.v1.Recovery/GetRecovery", "o", nil},
	{"decree.v1.Recovery/ListRecoveredCommits", "o", nil},
	{"decree.v1.Recovery/Dismiss", "o", nil},
	{"decree.v1.Live/WatchCluster", "or", []string{"GET /v1/live:watch"}},

	{"decree.v1.Deliveries/ListDeliveries", "or", []string{"GET /v1/deliveries"}},
	{"decree.v1.Deliveries/GetDelivery", "o", []string{"GET /v1/transactions/{txid}/branches/{branch}/delivery"}},
	{"decree.v1.Deliveries/UpdateDeliveries", "o", []string{"POST /v1/deliveries:update"}},

	{"decree.v1.Participants/Put", "o", []string{"PUT /v1/participants/{name}"}},
	{"decree.v1.Participants/Get", "or", []string{"GET /v1/participants/{name}"}},
	{"decree.v1.Participants/List", "or", []string{"GET /v1/participants"}},
	{"decree.v1.Participants/Delete", "o", []string{"DELETE /v1/participants/{name}"}},
	{"decree.v1.Participants/Check", "o", []string{"POST /v1/participants/{name}:check"}},

	{"decree.v1.Commits/Verify", "o", []string{"POST /v1/participants/{name}:verify"}},
	{"decree.v1.Maintenance/Pause", "o", []string{"POST /v1/participants/{name}:pause"}},
	{"decree.v1.Maintenance/Resume", "o", []string{"POST /v1/participants/{name}:resume"}},
	{"decree.v1.Failovers/AcceptServer", "o", []string{"POST /v1/participants/{name}:acceptServer"}},

	{"decree.v1.Cluster/Status", "cporn", []string{"GET /v1/cluster"}},
	{"decree.v1.Cluster/AddNode", "o", []string{"POST /v1/cluster/nodes"}},
	{"decree.v1.Cluster/RemoveNode", "o", []string{"DELETE /v1/cluster/nodes/{id}"}},
	{"decree.v1.Cluster/TransferLeadership", "o", []string{"POST /v1/cluster:transferLeadership"}},
	{"decree.v1.Groups/SetGroup", "o", nil},

	{"decree.v1.Snapshots/Save", "o", nil},
	{"decree.v1.Unresolved/ListUnresolved", "o", nil},
	{"decree.v1.Unresolved/GetEvidence", "o", nil},
	{"decree.v1.Unresolved/Decide", "o", nil},

	{"grpc.health.v1.Health/Check", "cporn-", nil},
	{"grpc.health.v1.Health/Watch", "cporn-", nil},
	{"grpc.health.v1.Health/List", "cporn-", nil},

	{"grpc.reflection.v1.ServerReflection/ServerReflectionInfo", "cporn", nil},
	{"grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo", "cporn", nil},

	{"", "cporn-", []string{"GET /healthz", "GET /readyz", "GET /v1/openapi.json", "GET /{$}", "GET /ui/"}},
}

func TestEveryRPCAndRouteAsEveryRole(t *testing.T) {
	c := newSecuredCluster(t)
	n := c.node("n1", func(cfg *Config) { cfg.Page = http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}) })
	n.coordinator.lead(true)
	n.node.believe("n1")

	var rows []string
	for _, row := range permissions {
		if rows = append(rows, row.routes...); row.rpc != "" {
			rows = append(rows, row.rpc)
		}
	}
	served := servedRPCsAndRoutes(t, n)
	for _, name := range served {
		if !slices.Contains(rows, name) {
			t.Errorf("%s has no row in this test", name)
		}
	}
	for method := range auth.Methods() {
		if !slices.Contains(rows, method[1:]) {
			t.Errorf("%s is in roles.go, but has no row in this test", method)
		}
	}

	identities := map[string]string{"-": ""}
	for _, role := range certs.Roles {
		identities[string(role[:1])] = string(role) + "/x"
	}
	for letter, who := range identities {
		conn, web := c.dial(n, who), c.httpClient(who)
		for _, row := range permissions {
			want := codes.PermissionDenied
			switch {
			case strings.Contains(row.allowed, letter):
				want = codes.OK
			case who == "":
				want = codes.Unauthenticated
			}
			if slices.Contains(served, row.rpc) {
				err := callRPC(t, conn, row.rpc, want == codes.OK)
				if got := accessCode(status.Code(err)); got != want {
					t.Errorf("%s as %q: got %v, want %s", row.rpc, who, err, want)
				} else if got == codes.PermissionDenied && !strings.Contains(err.Error(), "requires the role") {
					t.Errorf("%s as %q: the error does not name the role: %v", row.rpc, who, err)
				}
			}
			if letter == "n" && row.rpc != "" {
				want = codes.PermissionDenied // Nodes use only gRPC.
			}
			for _, route := range row.routes {
				if got := callRoute(t, web, n, route); got != want {
					t.Errorf("%s as %q: got %s, want %s", route, who, got, want)
				}
			}
		}
	}
}

func servedRPCsAndRoutes(t *testing.T, n *testNode) (served []string) {
	for service, info := range n.grpc.GetServiceInfo() {
		for _, method := range info.Methods {
			served = append(served, service+"/"+method.Name)
		}
	}
	for path, operations := range readDocument(t).Paths {
		for method := range operations {
			served = append(served, strings.ToUpper(method)+" "+path)
		}
	}
	return served
}

// accessCode returns OK for every code that means that the caller was authorized.
func accessCode(code codes.Code) codes.Code {
	if code == codes.PermissionDenied || code == codes.Unauthenticated {
		return code
	}
	return codes.OK
}

// callRPC sends an empty message, and returns the error of the first response.
func callRPC(t *testing.T, conn *grpc.ClientConn, rpc string, allowed bool) error {
	ctx, cancel := context.WithTimeout(t.Context(), poll.Timeout)
	defer cancel()
	stream, err := conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true, ClientStreams: true}, "/"+rpc)
	if err != nil {
		return err
	}
	stream.SendMsg(&emptypb.Empty{}) // RecvMsg returns the error.
	stream.CloseSend()
	if allowed && rpc == "decree.v1.Transactions/Watch" { // It sends only headers until a transaction changes.
		if header, _ := stream.Header(); header != nil {
			return nil
		}
	}
	return stream.RecvMsg(&emptypb.Empty{})
}

// callRoute sends a request that is well-formed enough to reach the check of its caller.
func callRoute(t *testing.T, web *http.Client, n *testNode, route string) codes.Code {
	t.Helper()
	method, path, _ := strings.Cut(route, " ")
	path = strings.NewReplacer("{txid}", txid(t).String(), "{name}", "a", "{id}", "n9", "{branch}", "1", "{$}", "").Replace(path)
	var body io.Reader
	if method == http.MethodPost || method == http.MethodPut {
		body = strings.NewReader("{}")
	}
	request, err := http.NewRequestWithContext(t.Context(), method, strings.Replace(n.web, "http:", "https:", 1)+path, body)
	if err != nil {
		t.Fatal(err)
	}
	response, err := web.Do(request)
	if err != nil {
		t.Fatalf("%s: %v", route, err)
	}
	defer response.Body.Close()
	switch response.StatusCode {
	case http.StatusUnauthorized:
		return codes.Unauthenticated
	case http.StatusForbidden:
		return codes.PermissionDenied
	}
	return codes.OK
}
