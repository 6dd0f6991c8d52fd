package cluster

import (
	"crypto/x509"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/transport/client"
	"github.com/decree-tx/decree/transport/troubles"
)

// This file explains why the command cannot reach the cluster. Package troubles diagnoses the cluster itself.

func expiredCaller(c *x509.Certificate) troubles.Diagnosis {
	return troubles.Diagnosis{Severity: troubles.Stopped, Troubles: []troubles.Trouble{{
		Kind: "certificate", Problem: "Your own certificate expired at " + cli.FormatTime(c.NotAfter) + ", so the nodes reject your requests.",
		Lost: "The cluster was not checked.", Remedy: "Issue a new one on the machine that has the CA key: " + reissue(c),
	}}}
}

func (s clusterState) noNodeReachable() troubles.Diagnosis {
	return troubles.Diagnosis{Severity: troubles.Stopped, Troubles: []troubles.Trouble{{
		Kind: "nodes", Problem: "No node is reachable at " + strings.Join(s.endpoints(), ", ") + s.sharedCause() + ".",
		Lost: "The cluster was not checked.",
		Remedy: "Start the nodes (or decree dev for a trial), or choose another cluster with --endpoints or --context. " +
			"If the nodes are running, their logs say what they are waiting for. After a restore, use only the new nodes.",
	}}}
}

func (s clusterState) endpoints() (all []string) {
	for _, v := range s.views {
		all = append(all, v.endpoint)
	}
	return all
}

// singleLocalNode reports whether the default endpoints have found a cluster of one node.
func (s clusterState) singleLocalNode() bool {
	return len(s.best.GetNodes()) == 1 && strings.Join(slices.Sorted(slices.Values(s.endpoints())), ",") == cli.DefaultEndpoints
}

// sharedCause returns the reason why the endpoints failed, or "" if their reasons differ.
func (s clusterState) sharedCause() (cause string) {
	for _, v := range s.views {
		_, why, _ := strings.Cut(v.err.Error(), v.endpoint+": ")
		if why = strings.TrimSuffix(why, " (unavailable)"); cause != "" && why != cause || why == "" {
			return ""
		}
		cause = why
	}
	return ": " + troubles.Cause(cause)
}

// allDown reports whether every endpoint refused the connection or timed out. Any other failure,
// such as a TLS error, means that the user's connection settings are wrong.
func (s clusterState) allDown() bool {
	return !slices.ContainsFunc(s.views, func(v nodeView) bool {
		return v.err == nil || !errors.Is(v.err, client.ErrUnavailable) || strings.Contains(strings.ToLower(v.err.Error()), "tls") ||
			strings.Contains(v.err.Error(), "x509") || strings.Contains(v.err.Error(), "gRPC has another")
	})
}

// hasExpiredNode reports whether an endpoint failed because its certificate has expired.
func (s clusterState) hasExpiredNode() bool {
	return slices.ContainsFunc(s.views, func(v nodeView) bool {
		return v.err != nil && strings.Contains(v.err.Error(), "certificate has expired")
	})
}

// expiredCertificate returns the certificate at path if it has expired, and nil otherwise. Other
// problems with it are reported when the client connects.
func expiredCertificate(path string, now time.Time) *x509.Certificate {
	leaf := cli.ReadCertificate(path)
	if leaf == nil || now.Before(leaf.NotAfter) {
		return nil
	}
	return leaf
}

// reissue returns the command that replaces a certificate. The command needs the CA's key.
func reissue(c *x509.Certificate) string {
	who := "ROLE NAME"
	if len(c.URIs) > 0 {
		who = strings.ReplaceAll(strings.Trim(c.URIs[0].Path, "/"), "/", " ")
	}
	return "decree cert issue " + who + " --replace"
}
