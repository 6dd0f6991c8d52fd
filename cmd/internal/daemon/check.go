package daemon

import (
	"errors"
	"io/fs"
	"os"
	"slices"
	"strings"

	"github.com/decree-tx/decree/cmd/internal/backup"
	"github.com/decree-tx/decree/cmd/internal/config"
	"github.com/decree-tx/decree/cmd/internal/metrics"
	"github.com/decree-tx/decree/fsm"
)

// Check returns what Open would reject although config.Server.Validate accepts it. It runs the code
// that Open runs, but touches neither the ports nor the data directory. Settings that are missing
// or invalid are left to Validate. It also checks the variables that backups to S3 need.
//
// unchecked has the files that the node may be able to read although this process cannot: those
// that this user may not open, and all of them if none exists, as on another machine.
func Check(cfg config.Server) (problems, unchecked []*config.Problem) {
	if cfg.Validate() == nil {
		problems = asProblems("", validateNode(cfg, metrics.New(metrics.Build{})))
	}
	noneExists := !slices.ContainsFunc([]string{cfg.TLSCert, cfg.TLSKey, cfg.TLSCA, cfg.AccessFile}, func(path string) bool {
		_, err := os.Stat(path)
		return !errors.Is(err, fs.ErrNotExist)
	})
	add := func(setting string, err error) {
		if errors.Is(err, fs.ErrPermission) || noneExists {
			unchecked = append(unchecked, asProblems(setting, err)...)
		} else {
			problems = append(problems, asProblems(setting, err)...)
		}
	}
	if cfg.TLSCert != "" && cfg.TLSKey != "" && cfg.TLSCA != "" {
		_, err := openCertificates(cfg, nil)
		add(certificateSettings, err)
	}
	_, err := openAccess(cfg, nil)
	add(accessSetting, err)
	if cfg.BackupTo.Bucket != "" {
		// The node may get its credentials from a service manager.
		if err := backup.CheckEnvironment(os.Getenv); errors.Is(err, backup.ErrNoCredentials) || errors.Is(err, fs.ErrPermission) {
			unchecked = append(unchecked, asProblems("backup-to", err)...)
		} else {
			problems = append(problems, asProblems("backup-to", err)...)
		}
	}
	return problems, unchecked
}

// validateNode returns the errors that opening the node would find in its settings.
func validateNode(cfg config.Server, m *metrics.Metrics) error {
	n := nodeConfig(cfg, Options{Metrics: m}, cfg.AdvertisedGRPC())
	n.Cluster.FSM = new(fsm.Machine) // Validate only requires that there is one.
	return errors.Join(n.Validate(), n.Cluster.Validate())
}

// asProblems returns one problem for each line of an error, because errors.Join puts each on a line.
func asProblems(setting string, err error) (all []*config.Problem) {
	if err == nil {
		return nil
	}
	for line := range strings.SplitSeq(err.Error(), "\n") {
		all = append(all, &config.Problem{Setting: setting, Text: line})
	}
	return all
}
