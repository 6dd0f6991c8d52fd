package rollout

import (
	"context"
	"crypto/tls"
	"fmt"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

// askHealth returns a node's assessment of the cluster.
func askHealth(ctx context.Context, address, certFile, keyFile string) (*decreev1.Health, error) {
	cert, err := tls.LoadX509KeyPair(certFile, keyFile) // It may be renewed while a rollout waits.
	if err != nil {
		return nil, err
	}
	// The node is not verified, because the request has no secret, and a user's certificate need not name the pod.
	config := &tls.Config{Certificates: []tls.Certificate{cert}, InsecureSkipVerify: true}
	conn, err := grpc.NewClient("passthrough:///"+address, grpc.WithTransportCredentials(credentials.NewTLS(config)), grpc.WithNoProxy())
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	status, err := decreev1.NewClusterClient(conn).Status(ctx, &decreev1.StatusRequest{})
	if err != nil {
		return nil, fmt.Errorf("ask for the failure tolerance: %w", err)
	}
	return status.GetHealth(), nil
}

// tolerates returns nil if an assessment allows a node to stop.
//
// That normally takes a failure tolerance of at least one. A node that fails a check may also stop while the
// others keep a majority, because its new revision may be the repair, such as a Secret that all nodes lack.
func tolerates(h *decreev1.Health, node string) error {
	var faults []string
	voters, others, counted := 0, 0, false
	for _, m := range h.GetMembers() {
		if !m.GetVoter() {
			continue
		}
		voters++
		fault, pending := faultOf(m)
		switch {
		case m.GetId() == node:
			counted = fault == "" || m.GetReplicating().GetState() == decreev1.HealthState_HEALTH_STATE_PENDING
			continue
		case pending: // The tolerance counts a restarted node before its first results.
			return fmt.Errorf("the checks of %s have no result yet", m.GetId())
		case fault != "":
			faults = append(faults, m.GetId()+" "+fault)
		}
		if m.GetReplicating().GetState() == decreev1.HealthState_HEALTH_STATE_OK {
			others++
		}
	}
	if h.GetFailureTolerance() > 0 || !counted && others > voters/2 {
		return nil
	}
	if len(faults) == 0 {
		faults = []string{fmt.Sprintf("the cluster has only %d voters", voters)}
	}
	return fmt.Errorf(`the failure tolerance is 0, because %s; "decree status" has the details`, strings.Join(faults, " and "))
}

// faultOf says why a voter lowers the failure tolerance, and whether any of its checks is pending.
func faultOf(m *decreev1.MemberHealth) (fault string, pending bool) {
	for _, c := range []*decreev1.HealthCheck{m.GetReplicating(), m.GetCanLead(), m.GetCanRestart()} {
		pending = pending || c.GetState() == decreev1.HealthState_HEALTH_STATE_PENDING
	}
	switch {
	case m.GetReplicating().GetState() != decreev1.HealthState_HEALTH_STATE_OK:
		fault = "is not replicating"
	case m.GetCanLead().GetState() == decreev1.HealthState_HEALTH_STATE_FAILED:
		fault = "could not work as the leader"
	case m.GetCanRestart().GetState() == decreev1.HealthState_HEALTH_STATE_FAILED:
		fault = "could not restart"
	}
	return fault, pending
}
