package cluster

import (
	"bytes"
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"

	"github.com/decree-tx/decree/cluster/internal/storage"
)

// phase is the stage of a disk's life cycle. It only moves forward, in the order of the constants below.
type phase string

const (
	phaseEmpty    phase = "empty"    // the disk has never been part of a cluster
	phaseAgreed   phase = "agreed"   // the founders are agreed; Raft has no state yet
	phaseAdmitted phase = "admitted" // a leader has admitted the disk; Raft has no state yet
	phaseMember   phase = "member"   // Raft has state, so the node may have voted
	phaseRemoved  phase = "removed"  // the cluster removed the node; the disk cannot be used again
)

// founder is an initial member of the cluster, with the incarnation of its disk.
type founder struct {
	ID          string `json:"id"`
	RaftAddress string `json:"raft_address"`
	Incarnation string `json:"incarnation,omitempty"`
}

// identity is the content of node.json. The incarnation is a random id for the disk. A wiped disk gets a new
// one, so peers can detect that the node has lost its log and its vote (R15).
type identity struct {
	Version     int       `json:"version"`
	ID          string    `json:"id"`
	Incarnation string    `json:"incarnation"`
	Phase       phase     `json:"phase"`
	Founders    []founder `json:"founders,omitempty"`
	// Lineage is a random id that changes whenever the cluster is restored or recovered (see SingleNode), and
	// is empty until then. Nodes with different lineages reject each other's Raft connections.
	Lineage string `json:"lineage,omitempty"`
}

const (
	// identityVersion is the newest version that this binary reads. It writes version 2 only if there is a
	// lineage, so that a binary without lineage support refuses to start in exactly that case.
	identityVersion = 2
	// incarnationBytes is large enough to make collisions negligible.
	incarnationBytes = 16
)

// newIdentity returns the identity for an unused disk.
func newIdentity(id string) identity {
	return identity{Version: 1, ID: id, Incarnation: randomID(), Phase: phaseEmpty}
}

// randomID returns a new incarnation or lineage.
func randomID() string {
	var b [incarnationBytes]byte
	rand.Read(b[:]) // never fails
	return hex.EncodeToString(b[:])
}

// includesDisk reports whether founders lists this id with this incarnation.
func includesDisk(founders []founder, id, incarnation string) bool {
	return slices.ContainsFunc(founders, func(f founder) bool {
		return f.ID == id && f.Incarnation == incarnation
	})
}

func configuredFounders(peers []Peer) []founder {
	var fs []founder
	for _, p := range peers {
		fs = append(fs, founder{ID: p.ID, RaftAddress: p.RaftAddress})
	}
	return fs
}

// samePeers compares two lists of founders by id and address, in any order.
func samePeers(a, b []founder) bool {
	addresses := func(fs []founder) map[string]string {
		m := make(map[string]string, len(fs))
		for _, f := range fs {
			m[f.ID] = f.RaftAddress
		}
		return m
	}
	x, y := addresses(a), addresses(b)
	if len(x) != len(y) {
		return false
	}
	for id, address := range x {
		if other, ok := y[id]; !ok || other != address {
			return false
		}
	}
	return true
}

// parseIdentity decodes node.json. The error wraps ErrCorruptDir, or ErrForeignDir if the id does not match.
func parseIdentity(raw []byte, location, id string) (identity, error) {
	me, err := readIdentity(raw, location)
	if err == nil && me.ID != id {
		return identity{}, fmt.Errorf("%w: %s belongs to node %q, but this node's id is %q", ErrForeignDir, location, me.ID, id)
	}
	return me, err
}

// readIdentity is parseIdentity without the id check.
func readIdentity(raw []byte, location string) (identity, error) {
	path := filepath.Join(location, storage.IdentityFile)
	var me identity
	dec := json.NewDecoder(bytes.NewReader(raw))
	dec.DisallowUnknownFields()
	if err := dec.Decode(&me); err != nil {
		return identity{}, fmt.Errorf("%w: %s: %w", ErrCorruptDir, path, err)
	}
	if _, err := dec.Token(); !errors.Is(err, io.EOF) {
		return identity{}, fmt.Errorf("%w: %s: unexpected data after the identity", ErrCorruptDir, path)
	}
	if me.Version < 1 || me.Version > identityVersion {
		return identity{}, fmt.Errorf("%w: %s has version %d, but this binary supports version %d", ErrCorruptDir, path, me.Version, identityVersion)
	}
	if me.ID == "" || me.Incarnation == "" || me.Phase.rank() < 0 {
		return identity{}, fmt.Errorf("%w: %s is missing the node id, disk id or phase", ErrCorruptDir, path)
	}
	return me, nil
}

// rank returns the position of a phase in the life cycle, or -1 if the phase is unknown.
func (p phase) rank() int {
	return slices.Index([]phase{phaseEmpty, phaseAgreed, phaseAdmitted, phaseMember, phaseRemoved}, p)
}

// encode returns the content of node.json.
func (me identity) encode() ([]byte, error) {
	if me.Version = 1; me.Lineage != "" {
		me.Version = 2
	}
	raw, err := json.MarshalIndent(me, "", "  ")
	return append(raw, '\n'), err
}
