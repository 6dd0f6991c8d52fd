package main

import (
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/decree-tx/decree/participants/loopback/ports"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// site is where a cluster of one node runs, loses its data and is restored.
type site struct {
	t               *testing.T
	dir, grpc, raft string
	kill            func()
}

func newSite(t *testing.T) *site {
	t.Parallel()
	return &site{t: t, dir: t.TempDir(), grpc: ports.ForTest(t), raft: ports.ForTest(t)}
}

func (s *site) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

func (s *site) command(line string) *exec.Cmd {
	cmd := exec.Command(programName, strings.Fields(line)...)
	cmd.Dir = s.dir
	return cmd
}

func (s *site) start(flags string) {
	log, err := os.Create(filepath.Join(s.dir, "log"))
	s.must(err)
	cmd := s.command(fmt.Sprintf("server --node-id n1 --data-dir data --peers n1=%[1]s --raft-addr %[1]s --grpc-addr %s --http-addr= "+
		"--disk-headroom 4MiB --disk-reserve 4MiB %s", s.raft, s.grpc, flags))
	cmd.Stderr = log
	s.must(errors.Join(cmd.Start(), log.Close()))
	s.kill = sync.OnceFunc(func() { _, _ = cmd.Process.Kill(), cmd.Wait() })
	s.t.Cleanup(s.kill)
}

func (s *site) loseData() {
	s.kill()
	s.must(os.RemoveAll(filepath.Join(s.dir, "data")))
}

func (s *site) restore(file string) {
	s.loseData()
	s.until("snapshot restore "+file+" --node-id n1 --data-dir data --down-for 5m --yes --raft-advertise "+s.raft, 0, "recovery-report")
}

// until repeats a command until it has an exit code and its output matches a pattern. It returns the match.
func (s *site) until(line string, exit int, pattern string) (match string) {
	s.t.Helper()
	poll.NoError(s.t, line, func() error {
		cmd := s.command(line)
		cmd.Env = append(os.Environ(), endpointsEnv+"="+s.grpc)
		out, err := cmd.CombinedOutput()
		if match = regexp.MustCompile(pattern).FindString(string(out)); match == "" || exitOf(err) != exit {
			return fmt.Errorf("exit %d, want %d and %q in:\n%s", exitOf(err), exit, pattern, out)
		}
		return nil
	})
	return match
}

func (s *site) awaitLog(text string) {
	s.t.Helper()
	poll.NoError(s.t, "the node to log "+text, func() error {
		if log, err := os.ReadFile(filepath.Join(s.dir, "log")); !strings.Contains(string(log), text) {
			return errors.Join(err, errors.New(string(log)))
		}
		return nil
	})
}

func TestEmptyNodesNoticeTheirBackups(t *testing.T) {
	tier.From(t, tier.CI)
	const warn, wait = "--backup-to backups --on-old-backups warn", "--backup-to backups"
	s := newSite(t)
	s.start(wait)
	file := s.until("snapshot inspect backups", 0, `backups/\S+\.snap`)
	s.loseData()
	s.start(wait)
	s.awaitLog("snapshot restore there with " + file)
	s.awaitLog("set on_old_backups to warn")
	s.kill()

	s.start(warn)
	s.awaitLog("saved and verified")
	s.until("status", 1, "This cluster started empty, but there are backups .* with "+file)
	s.until("cluster dismiss old-backups --reason trial", 0, "is dismissed")
	s.until("status", 0, "All is well")
	s.until("audit", 0, "dismiss +old-backups.*trial")

	s.restore(file)
	s.start(wait)
	s.awaitLog("saved and verified")
	s.until("cluster accept-keys", 0, "accepted")
	s.until("status", 0, "All is well")
}

func TestABrokenStoreStopsOnlyFounders(t *testing.T) {
	tier.From(t, tier.CI)
	const warn, wait = "--backup-to log/backups --on-old-backups warn", "--backup-to log/backups"
	s := newSite(t)
	s.start(wait)
	s.awaitLog("cannot look for backups")
	for _, flags := range []string{warn, wait} {
		s.kill()
		s.start(flags)
		s.awaitLog("scheduled backup failed") // so it leads, and has confirmed its log
	}
}

func TestDecidingAForgottenCommitNamesItsServices(t *testing.T) {
	tier.From(t, tier.CI)
	s := newSite(t)
	cards := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer cards.Close()
	s.start("")
	s.until(`participant put cards --driver service --config {"url":"`+cards.URL+`","keeps_keys":"24h","commit":{"post":"/capture"}}`, 0, "registered")
	s.until("snapshot save backup", 0, "as of entry")
	txid := s.until("tx submit --branch cards={}", 0, `[0-9a-f-]{36}`)
	s.restore("backup")
	s.start("")
	s.until("tx decide "+txid+" --as committed --reason test --yes", 0, "no forgotten requests or messages to cards")
	s.until("tx decide "+txid+" --as aborted --reason test --yes", 0, "already has the opposite decision")
	s.until("tx show "+txid, 0, "may have more branches")
	s.until("cluster recovery-report", 0, "(?s)to reconcile +cards.*"+txid)
	s.until("cluster recovery-report -o json", 0, `"services":\["cards"\],"reconciled":false.*`+txid+`","branches_unknown":true`)
	s.until("status", 1, "cards must be reconciled")
	s.until("cluster accept-keys", 0, "accepted")
	s.until("status", 0, "never sent to cards")
	s.until("cluster dismiss reconcile", 2, "--reason is required")
	s.until("cluster dismiss cards --reason captured", 2, "expected lost-log")
	s.until("cluster dismiss reconcile --reason captured", 0, "is dismissed")
	s.until("cluster recovery-report", 0, "to reconcile +nothing")
}

func TestStatusFailsUntilAServiceHasAnsweredForARecoveredCommit(t *testing.T) {
	tier.From(t, tier.CI)
	var answers, committed atomic.Bool
	stock := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		switch call := path.Base(r.URL.Path); {
		case call == "prepare":
			fmt.Fprint(w, `{"vote":"commit"}`)
		case call == "recover", call == "status" && strings.HasPrefix(r.URL.Path, "/mute"):
			w.WriteHeader(http.StatusNotFound)
		case !answers.Load():
			w.WriteHeader(http.StatusInternalServerError)
		case call == "commit":
			committed.Store(true)
			fmt.Fprint(w, `{"status":"committed"}`)
		default:
			fmt.Fprint(w, `{"status":"prepared"}`)
		}
	}))
	defer stock.Close()
	s := newSite(t)
	s.start("")
	s.until("participant put stock --url "+stock.URL, 0, "registered")
	s.until("participant put mute --url "+stock.URL+"/mute", 0, "registered")
	s.until("snapshot save backup", 0, "as of entry")
	txid := s.until("tx submit --branch stock={} --key order-1 --wait decision", 0, `[0-9a-f-]{36}`)
	s.restore("backup")
	s.start("")
	s.until("tx decide "+txid+" --as committed --reason test --yes", 0, "committed")
	s.until("cluster accept-keys", 0, "accepted")
	s.until("status", 1, "(?s)cannot ask mute .*neither list.*cannot ask stock")
	s.until("cluster recovery-report", 0, "to reconcile +mute, stock")
	answers.Store(true)
	s.until("tx show --key order-1", 0, "(?s)"+txid+".*1 +stock +commit +done")
	if !committed.Load() {
		t.Error("the service has not received the commit")
	}
	s.until("cluster dismiss reconcile --reason checked", 0, "is dismissed")
	s.until("status", 0, "All is well")
}
