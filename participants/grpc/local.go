package grpcparticipant

import "github.com/decree-tx/decree/participants"

// CheckLocal implements [participants.LocalChecker].
func (Driver) CheckLocal(r participants.Registration) error {
	c, err := parseConfig(r.Config)
	if err != nil {
		return err
	}
	return c.references().CheckLocal(c)
}
