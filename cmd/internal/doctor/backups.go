package doctor

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/decree-tx/decree/cmd/internal/backup"
)

// probeTimeout covers the four requests of a probe.
const probeTimeout = 4 * callTimeout

// backups checks that this machine can list, write, read and delete in the backup store.
func (e *checker) backups(ctx context.Context) {
	to := e.Config.BackupTo
	if to == (backup.Location{}) {
		return
	}
	// Probe the parent of a missing directory. If this user created it, the node might be unable to write there.
	for to.Bucket == "" && to.Path != filepath.Dir(to.Path) {
		if _, err := os.Stat(to.Path); !errors.Is(err, fs.ErrNotExist) {
			break
		}
		to.Path = filepath.Dir(to.Path)
	}
	ctx, cancel := context.WithTimeoutCause(ctx, probeTimeout, fmt.Errorf("no response within %s", probeTimeout))
	defer cancel()
	if err := backup.NewStore(to, os.Getenv).Probe(ctx); err != nil {
		remedy := "make the directory writable for the node's user, and run doctor as that user"
		if to.Bucket != "" {
			remedy = "check that the store is reachable, that the bucket exists, and that the node's AWS_ variables are set and allow access"
		}
		e.report("backups", "", Fail, remedy, "%v", err)
		return
	}
	e.report("backups", "", OK, "", "can list, write, read and delete in %s", to)
}
