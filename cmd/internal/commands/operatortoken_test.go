package commands

import (
	"strings"
	"testing"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/transport/operatortoken"
)

func TestTimeoutAfterAChallengeIsNotAMissingToken(t *testing.T) {
	challenge, err := status.New(codes.Unauthenticated, "this call needs the operator token").WithDetails(&errdetails.ErrorInfo{
		Domain: "decree", Reason: "UNAUTHENTICATED", Metadata: map[string]string{operatortoken.ChallengeKey: "random"},
	})
	if err != nil {
		t.Fatal(err)
	}
	challenged := make(chan struct{}, 100)
	at := serveStreams(t, func(method string, stream grpc.ServerStream) error {
		if strings.HasPrefix(method, "/decree.") {
			challenged <- struct{}{}
			return challenge.Err()
		}
		if len(challenged) > 0 {
			<-stream.Context().Done()
		}
		return status.Error(codes.Unimplemented, "no such service")
	})
	if err := runAt(t, at, "participant delete orders"+shortTimeout).expect("", cli.ExitUnavailable, cli.ExitUnknown); err != nil {
		t.Error(err)
	}
}
