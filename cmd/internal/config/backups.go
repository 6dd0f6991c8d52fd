package config

import (
	"path/filepath"

	"github.com/decree-tx/decree/cmd/internal/backup"
)

// location does not use field, whose errors would quote the credentials in a URL.
func location(p *backup.Location) value {
	set := func(text string) (err error) {
		if text, err = Path(text); err == nil {
			*p, err = backup.ParseLocation(text)
		}
		return err
	}
	return value{kind: "text", set: set, show: func() string { return p.String() }}
}

func (c Server) validateBackups(p *problems) {
	if c.BackupInterval < backup.MinInterval {
		p.add("backup-interval", "%s: must be at least %s; to turn backups off, leave backup-to empty", c.BackupInterval, backup.MinInterval)
	}
	if c.BackupKeep < 1 {
		p.add("backup-keep", "%d: must be greater than zero", c.BackupKeep)
	}
	if to := c.BackupTo; to.Bucket == "" && to.Path != "" && c.DataDir != "" && isWithin(to.Path, c.DataDir) {
		p.add("backup-to", "%s is inside data-dir, which is emptied when the node is replaced or restored: use a directory on another volume", to)
	}
}

func isWithin(path, dir string) bool {
	path, errPath := filepath.Abs(path)
	dir, errDir := filepath.Abs(dir)
	rel, err := filepath.Rel(dir, path)
	return errPath == nil && errDir == nil && err == nil && filepath.IsLocal(rel)
}
