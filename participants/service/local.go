package service

import (
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/remote"
)

// CheckLocal implements [participants.LocalChecker].
func (Driver) CheckLocal(r participants.Registration) error {
	c, err := readConfig(r.Config)
	if err != nil {
		return err
	}
	if c.Sign != "" {
		if _, err := signingKeys(c.Sign); err != nil {
			return err
		}
	}
	return remote.References{CA: c.CA, Certificate: c.Certificate, Key: c.Key}.CheckLocal(c.Config)
}
