package postgres

import "github.com/decree-tx/decree/participants"

// CheckLocal implements [participants.LocalChecker].
func (Driver) CheckLocal(r participants.Registration) error {
	c, err := parseConfig(r.Config)
	if err != nil {
		return err
	}
	_, err = connConfig(r, c) // this also reads the certificate files that the DSN names
	return err
}
