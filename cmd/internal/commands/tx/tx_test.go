package tx

import (
	"testing"

	"github.com/decree-tx/decree/transport/client"
)

func TestJSONOutputKeepsValuesAndNoRerun(t *testing.T) {
	const values = `{"message":"expired"}`
	why := resultMessage(client.Result{Outcome: client.Aborted, Reason: client.AbortReason{Values: values, NoRerun: true}}).GetReason()
	if string(why.GetValues()) != values || !why.GetNoRerun() {
		t.Errorf("the reason is %v", why)
	}
}
