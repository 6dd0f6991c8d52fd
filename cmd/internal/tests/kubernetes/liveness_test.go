package kubernetes

import (
	"syscall"
	"testing"

	"github.com/decree-tx/decree/participants/participanttest/poll"
)

// testLiveness stops the process of one node, after it has removed another. The third then has no majority. The
// liveness probe must restart only the stopped node.
func testLiveness(t *testing.T, w *world) {
	term := w.newTerminal(t, "liveness")
	term.run(manual("helm install"))
	term.run(manual("decree-ca"))
	term.connect()
	pods := term.awaitReady(3, newImage)
	term.retry("decree status")
	term.run("decree cluster remove decree-2")
	term.retry("kubectl logs decree-2 | grep 'is idle'")

	term.signal(pods[1], syscall.SIGSTOP)
	term.retry("kubectl logs decree-1 | grep 'a probe failed'")
	poll.Until(t, "the stopped node to restart", func() bool { return !term.untouched(pods[1]) })
	term.retry("kubectl wait --for=condition=Ready pod/decree-0 pod/decree-1")
	term.mustBeUntouched(pods[0], pods[2])
}
