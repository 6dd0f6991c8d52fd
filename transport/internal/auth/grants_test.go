//test:race

package auth

import (
	"strings"
	"testing"

	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/decree-tx/decree/transport/certs"
)

// This test fails when the API gets a field that checkGrant may have to read.
func TestGrantKnowsEveryFieldThatNamesAParticipant(t *testing.T) {
	known := map[protoreflect.FullName]bool{
		"decree.v1.SubmitRequest.branches": true, "decree.v1.ReadRequest.branches": true, "decree.v1.CommitRequest.branches": true,
		"decree.v1.EnlistRequest.branch": true, "decree.v1.EnlistRequest.external": true, "decree.v1.BeginRequest.external": true,
		"decree.v1.EnlistRequest.begin": true, "decree.v1.CommitRequest.begin": true, "decree.v1.AbortRequest.begin": true,
		"decree.v1.SubmitManyRequest.submissions": true, "decree.v1.Submission.request": true, "decree.v1.NewBranch.participant": true,
		"decree.v1.RecoverBranchesRequest.participant": true, "decree.v1.AcknowledgeBranchesRequest.participant": true,
		// These only filter the client's own transactions.
		"decree.v1.ListRequest.participant": true, "decree.v1.WatchRequest.participant": true,
	}
	var names func(protoreflect.MessageDescriptor) bool
	names = func(m protoreflect.MessageDescriptor) (found bool) {
		for i := range m.Fields().Len() {
			f := m.Fields().Get(i)
			nested := f.Message() != nil && f.Message().ParentFile().Package() == "decree.v1" && names(f.Message())
			if nested || strings.Contains(string(f.Name()), "participant") || f.Name() == "external" {
				if found = true; !known[f.FullName()] {
					t.Errorf("a client can name a participant in %s; handle it in checkGrant, and then list it here", f.FullName())
				}
			}
		}
		return found
	}
	for method, allowed := range methodRoles {
		d, err := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(strings.ReplaceAll(method[1:], "/", ".")))
		if err != nil {
			t.Fatalf("%s: %v", method, err)
		}
		if allowed.has(certs.Client) {
			names(d.(protoreflect.MethodDescriptor).Input())
		}
	}
}
