package main

import (
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"google.golang.org/grpc"

	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/transcript"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

// openExports holds every export open until its client ends it.
type openExports struct {
	decreev1.UnimplementedReadsServer
}

func (openExports) Export(_ *decreev1.ExportRequest, s grpc.ServerStreamingServer[decreev1.ExportResponse]) error {
	err := s.Send(&decreev1.ExportResponse{})
	<-s.Context().Done()
	return err
}

func TestCtrlCReachesTheProgramOfAnExportOnce(t *testing.T) {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	must(err)
	node := grpc.NewServer()
	decreev1.RegisterReadsServer(node, openExports{})
	go node.Serve(l)
	defer node.Stop()
	master, tty, err := openTerminal(100, 30)
	must(err)
	defer master.Close()
	defer tty.Close()

	cmd := exec.CommandContext(t.Context(), programName, "tx", "export-snapshots", "orders",
		"--endpoints", l.Addr().String(), "--patience", poll.Timeout.String(), "--", "sh", "-c", `
		trap 'echo got INT' INT; trap 'echo got TERM; exit 9' TERM
		echo ready; while kill -0 $PPID; do sleep 0.02; done`)
	var output transcript.Buffer
	cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "HOME=" + t.TempDir()}
	cmd.Stdin, cmd.Stdout, cmd.Stderr = tty, &output, &output
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: true}
	must(cmd.Start())
	await := func(text string) {
		t.Helper()
		poll.NoError(t, text, func() error {
			if got := output.String(); !strings.Contains(got, text) {
				return fmt.Errorf("the output is %q", got)
			}
			return nil
		})
	}
	await("ready")

	// decree is stopped until the program has handled the terminal's signal, so that a second one
	// could not merge with it.
	must(cmd.Process.Signal(syscall.SIGSTOP))
	_, err = io.WriteString(master, "\x03")
	must(err)
	await("got INT")
	must(cmd.Process.Signal(syscall.SIGCONT))
	must(cmd.Process.Signal(syscall.SIGTERM))
	await("got TERM")
	if err := cmd.Wait(); cmd.ProcessState.ExitCode() != 9 || strings.Count(output.String(), "got INT") != 1 {
		t.Errorf("decree ended with %v, want one interrupt and the exit code 9\n%s", err, &output)
	}
}
