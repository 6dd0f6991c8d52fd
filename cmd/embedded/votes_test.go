package embedded

import "testing"

func TestRegistrationWithoutAnIdentityNeedsSomeFile(t *testing.T) {
	all, err := Config{Services: Services{"stock": nil}}.registrations()
	if len(all) != 1 {
		t.Fatal(err)
	}
	for _, c := range []struct {
		identity      string
		accepted      []string
		lost, refused bool
	}{
		{identity: "votes:any"},
		{lost: true, refused: true},
		{accepted: []string{"stock"}, lost: true},
	} {
		if lost, err := checkVotes(all[0], "data", c.identity, c.accepted); lost != c.lost || (err != nil) != c.refused {
			t.Errorf("%+v: got %v, %v", c, lost, err)
		}
	}
}
