//go:build !unix

package storage

import "github.com/hashicorp/go-hclog"

// ReturnToOwner does nothing on this system, where files inherit their directory's permissions.
func ReturnToOwner(string, hclog.Logger) {}
