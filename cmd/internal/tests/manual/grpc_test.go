package manual

import (
	"regexp"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/dynamicpb"

	"github.com/decree-tx/decree/participants/participanttest/tier"
	_ "github.com/decree-tx/decree/transport/api/decree/v1" // registers the descriptors
)

const grpcPage = "docs/build/grpc-api.md"

var grpcurlRequest = regexp.MustCompile(`-d '([^']*)'[\s\\]+\S+ ([\w.]+)/(\w+)`)

// TestExamples runs these requests only with -grpc-examples, so this test checks them without grpcurl.
func TestGRPCPageRequestsMatchTheAPI(t *testing.T) {
	tier.From(t, tier.CI)
	page := readRepositoryFile(t, grpcPage)
	requests := grpcurlRequest.FindAllStringSubmatch(page, -1)
	if want := strings.Count(page, " -d "); len(requests) != want || want == 0 {
		t.Fatalf("recognized %d of %d requests", len(requests), want)
	}
	for _, request := range requests {
		name := protoreflect.FullName(request[2] + "." + request[3])
		method, err := protoregistry.GlobalFiles.FindDescriptorByName(name)
		if err == nil {
			err = protojson.Unmarshal([]byte(request[1]), dynamicpb.NewMessage(method.(protoreflect.MethodDescriptor).Input()))
		}
		if err != nil {
			t.Errorf("%s: %s: %v", grpcPage, name, err)
		}
	}
}

func TestGRPCPageListsEveryService(t *testing.T) {
	tier.From(t, tier.CI)
	page := readRepositoryFile(t, grpcPage)
	protoregistry.GlobalFiles.RangeFilesByPackage("decree.v1", func(file protoreflect.FileDescriptor) bool {
		for i := range file.Services().Len() {
			if name := string(file.Services().Get(i).Name()); !strings.Contains(page, "`"+name+"`") {
				t.Errorf("%s does not list the service %s", grpcPage, name)
			}
		}
		return true
	})
}
