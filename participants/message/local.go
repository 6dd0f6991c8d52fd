package message

import "github.com/decree-tx/decree/participants"

// CheckLocal implements [participants.LocalChecker].
func (d Driver) CheckLocal(r participants.Registration) error {
	c, err := d.read(r.Config)
	if err != nil {
		return err
	}
	return c.common().references().CheckLocal(c)
}
