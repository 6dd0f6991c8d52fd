package transport

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/participants"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/troubles"
)

func TestLoadReportNamesTheWorstBottlenecksOfManyTenants(t *testing.T) {
	view := &decreev1.View{Loads: []*decreev1.Load{{Participant: "t007", Unfinished: 5}}}
	if notes := troubles.BottleneckNotes(view); notes != nil {
		t.Errorf("a view without pressure has the notes %q", notes)
	}
	server := coordinator.ServerLoad{
		Server:     participants.Server{Name: "db1:5432", PreparedSlots: 20, Connections: 8, ConnectionBudget: 50},
		SlotsInUse: 19, Pressure: coordinator.Pressure{Refused: 3, Bottleneck: true},
	}
	var tenants []coordinator.ParticipantLoad
	for i := range 200 {
		tenants = append(tenants, coordinator.ParticipantLoad{Name: fmt.Sprintf("t%03d", i), Pressure: coordinator.Pressure{Bottleneck: i < 100}})
		server.Participants = append(server.Participants, tenants[i].Name)
	}
	tenants[7].Waiting, tenants[7].Wait, tenants[7].Rate = 40, 1500*time.Millisecond, 27.2
	addLoadReport(view, coordinator.LoadReport{Participants: tenants, Servers: []coordinator.ServerLoad{server}})

	if len(view.Loads) != 200 || view.Loads[7].Unfinished != 5 {
		t.Errorf("there are %d loads, and t007 has %v", len(view.Loads), view.Loads[7])
	}
	if got := troubles.BottleneckNotes(view); !slices.Equal(got, []string{
		"t007 is a bottleneck, at about 27 transactions a second. Transactions waiting to start: 40, for up to 1.5s.",
		"The prepared slots of the database server db1:5432 (t000, t001, t002 and 197 more) are a bottleneck. Refusals by this leader: 3.",
		"t000 is a bottleneck.",
		"Other bottlenecks: t001, t002, t003 and 95 more.",
	}) {
		t.Errorf("the notes are %q", got)
	}
	if got := troubles.Server(view.Servers[0]); got != "db1:5432 (t000, t001, t002 and 197 more): connections 8 of 50, reserved slots 19 of 20" {
		t.Errorf("the server's line is %q", got)
	}
}
