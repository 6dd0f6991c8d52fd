package participants

import (
	"strings"

	"github.com/google/uuid"
)

// Lifetime says whether a cluster's data outlives its process. It is part of the cluster's ID, so that the marker rows
// show it after the cluster is gone.
type Lifetime int

const (
	// Permanent clusters keep their data.
	Permanent Lifetime = iota
	// Trial clusters lose their data when they stop, but their user has not declared the databases disposable.
	Trial
	// Temporary clusters lose their data when they stop, and their user has declared that their keys may run again.
	Temporary
)

// idPrefixes replace the first two groups of a random UUID.
var idPrefixes = [...]string{Permanent: "", Trial: "00000000-0001-", Temporary: "00000000-0000-"}

// NewClusterID returns a random cluster ID, which is a UUID.
func (l Lifetime) NewClusterID() string {
	return idPrefixes[l] + uuid.NewString()[len(idPrefixes[l]):]
}

// LifetimeOf returns the lifetime of the cluster with this ID.
func LifetimeOf(cluster string) Lifetime {
	for _, l := range []Lifetime{Trial, Temporary} {
		if strings.HasPrefix(cluster, idPrefixes[l]) {
			return l
		}
	}
	return Permanent
}

// IsTemporary reports whether the cluster with this ID loses its data when it stops, as those of test suites do.
func IsTemporary(cluster string) bool { return LifetimeOf(cluster) != Permanent }
