//go:build !unix

package testcluster

import (
	"errors"
	"os"
)

func lockFile(*os.File) error { return errors.ErrUnsupported }
