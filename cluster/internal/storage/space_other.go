//go:build !linux

package storage

import (
	"errors"
	"fmt"
	"os"
)

// allocate is supported only on Linux.
func allocate(*os.File, int64) error {
	return fmt.Errorf("reserve blocks on this system: %w", errors.ErrUnsupported)
}
