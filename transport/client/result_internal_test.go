package client

import (
	"testing"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

func TestAbortWithDamageIsNotRetryable(t *testing.T) {
	for damage, want := range map[decreev1.Receipt]bool{decreev1.Receipt_RECEIPT_UNSPECIFIED: true, decreev1.Receipt_RECEIPT_HEURISTIC_HAZARD: false} {
		r := resultOf(&decreev1.Result{Damage: damage, Reason: &decreev1.AbortReason{Code: decreev1.AbortCode_ABORT_CODE_UNAVAILABLE}})
		if r.Reason.Retry != want {
			t.Errorf("with %s, Retry is %t", damage, r.Reason.Retry)
		}
	}
}
