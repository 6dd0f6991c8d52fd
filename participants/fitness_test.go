package participants_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

type driverWithFindings struct{ participanttest.Fakes }

func (driverWithFindings) Check([]byte) error { return nil }

func (driverWithFindings) Traits() participants.Traits {
	return participants.Traits{Findings: []string{"async-standby", "keyless-table"}}
}

func TestAcceptNamesOnlyTheDriversFindings(t *testing.T) {
	drivers := participants.Drivers{"db": driverWithFindings{}}
	check := func(name string) error {
		return drivers.Check(participants.Registration{Driver: "db", Config: fmt.Appendf(nil, `{"accept": [%q]}`, name)})
	}
	for _, name := range []string{"async-standby", "keyless-table", "keyless-table:orders"} {
		if err := check(name); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
	for _, name := range []string{"async_standby", "", "*", "keyless-table:"} {
		if err := check(name); err == nil || !strings.Contains(err.Error(), "async-standby, keyless-table") {
			t.Errorf("%q: %v", name, err)
		}
	}
}

func TestAcceptingOneObjectDoesNotAcceptAnother(t *testing.T) {
	found := []participants.Finding{{Name: "keyless-table:orders"}, {Name: "keyless-table:orders_log"}}
	got := fmt.Sprint(participants.Accepted{"keyless-table:orders"}.Refuse(found))
	if strings.Contains(got, `"keyless-table:orders"`) || !strings.Contains(got, `"keyless-table:orders_log"`) {
		t.Errorf("the refusal is %s", got)
	}
	if err := (participants.Accepted{"keyless-table"}).Refuse(found); err != nil {
		t.Errorf("with every table accepted: %v", err)
	}
}
