package orm

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/harness/testcluster"
	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/participants/loopback/ports"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/transcript"
)

// A jmsWorld adds an Artemis broker to a world, as the participant "broker".
type jmsWorld struct {
	*world
	project         string    // the directory of the compiled test application
	broker, control string    // the addresses of the first node, and for the commands of Broker.java
	second          string    // the address of the second node, or ""
	rows            *database // has the workers' tables
	options         string    // further parameters of the workers' URL
	env             []string
	sent            int64
}

// brokerState is the response to every command. Requests, Replies and Dead are the lengths of the queues.
type brokerState struct {
	Requests, Replies, Dead, Prepared, Heuristic, OnePhaseCommits, DroppedCommits int
}

// buildJMSProject compiles a copy of the test application with some of its Maven profiles.
func buildJMSProject(t testing.TB, profiles string) string {
	java, dir := must(t, installed.java), t.TempDir()
	check(t, installed.copy(javaLibrary+"/jms-tests", dir))
	if *oldest {
		pom, err := os.ReadFile(dir + "/pom.xml")
		check(t, err)
		pom = regexp.MustCompile(`(starter-parent</artifactId>\s*<version>)[^<]+`).ReplaceAll(pom, []byte("${1}3.5.16"))
		check(t, os.WriteFile(dir+"/pom.xml", []byte(strings.ReplaceAll(string(pom), "org.apache.artemis", "org.apache.activemq")), 0o644))
	}
	check(t, maven(dir, java.env, "compile", "dependency:copy-dependencies", "-DincludeScope=runtime", "-P", profiles))
	return dir
}

func startJMSWorld(t testing.TB, base *world, project string, env ...string) *jmsWorld {
	return startJMSWorldOn(t, base, base.orders, 1, project, env...)
}

// startJMSWorldOn starts a broker with one or two nodes, for workers that write to the given database.
func startJMSWorldOn(t testing.TB, base *world, rows *database, nodes int, project string, env ...string) *jmsWorld {
	w := &jmsWorld{world: base, project: project, broker: ports.ForTest(t), control: ports.ForTest(t), rows: rows}
	w.env = slices.Concat(must(t, installed.java).env, w.newProgram(t, stack{}, false).env, env)
	// The tables have no unique key, which would hide a second delivery.
	schema := "CREATE TABLE handled (id bigint); CREATE INDEX by_id ON handled (id); CREATE TABLE reply (id bigint, had_row boolean)"
	if rows.isPostgres() {
		schema = "SET ROLE app; " + schema
	}
	check(t, rows.server.Exec(t.Context(), rows.name, schema))
	w.putXAResource(t, "broker", map[string]any{"missing": "committed"})
	args := []string{fmt.Sprint(port(t, w.control)), w.jdbcURL(t, rows), "tcp://" + w.broker}
	if nodes > 1 {
		w.second = ports.ForTest(t)
		args = append(args, "tcp://"+w.second)
	}
	w.startJVM(t, "Broker", args...)
	return w
}

// putXAResource does not wait for the participant, which is reachable only once an application runs.
func (w *world) putXAResource(t testing.TB, name string, config map[string]any) {
	_, err := w.cluster.Admin.PutParticipant(t.Context(), testcluster.Registration(t, name, "xa", config))
	check(t, err)
}

func (w *jmsWorld) command(t testing.TB, format string, args ...any) (state brokerState) {
	t.Helper()
	client := http.Client{Timeout: poll.Timeout}
	response, err := client.Post("http://"+w.control+"/"+fmt.Sprintf(format, args...), "", nil)
	check(t, err)
	defer response.Body.Close()
	check(t, json.NewDecoder(response.Body).Decode(&state))
	return state
}

// send adds messages to the queue "requests" in one transaction.
func (w *jmsWorld) send(t testing.TB, count int64) {
	w.command(t, "send?%d", count)
	w.sent += count
}

func (w *jmsWorld) awaitBroker(t testing.TB, description string, ok func(brokerState) bool) {
	t.Helper()
	eventually(t, description, func() error {
		if state := w.command(t, "state"); !ok(state) {
			return fmt.Errorf("the broker has %+v", state)
		}
		return nil
	})
}

func (w *jmsWorld) startWorker(t testing.TB, manager string, listeners int, args ...string) *jvm {
	return w.startJVM(t, "Worker", append([]string{
		"--spring.profiles.active=" + manager,
		"--spring.datasource.url=" + w.jdbcURL(t, w.rows),
		"--spring.artemis.mode=native",
		"--spring.artemis.broker-url=tcp://" + w.reach(t, w.broker) + "?consumerWindowSize=0" + w.options,
		fmt.Sprint("--spring.jms.listener.min-concurrency=", listeners),
		fmt.Sprint("--spring.jms.listener.max-concurrency=", listeners),
	}, args...)...)
}

type jvm struct {
	*os.Process
	exited chan struct{}
	output *transcript.Buffer
}

func (j *jvm) kill() {
	_ = j.Kill() // It may have exited.
	<-j.exited
}

// startJVM runs a class of the test application in an empty directory, and waits until it is ready.
func (w *jmsWorld) startJVM(t testing.TB, class string, args ...string) *jvm {
	classpath := w.project + "/target/classes:" + w.project + "/target/dependency/*"
	cmd := exec.Command("env", append([]string{"java", "-cp", classpath, "io.github.decreetx.jmstests." + class}, args...)...)
	output := &transcript.Buffer{}
	cmd.Dir, cmd.Stdout, cmd.Stderr, cmd.Env = t.TempDir(), output, output, append(localcluster.Environment(), w.env...)
	check(t, cmd.Start())
	j := &jvm{cmd.Process, make(chan struct{}), output}
	go func() {
		defer close(j.exited)
		_ = cmd.Wait() // An early exit is reported below.
	}()
	t.Cleanup(func() {
		if j.kill(); t.Failed() {
			t.Logf("%s:\n%s", class, output)
		}
	})
	poll.Until(t, class+" to start", func() bool {
		return async.IsClosed(j.exited) || strings.Contains(output.String(), "Ready for messages")
	})
	if async.IsClosed(j.exited) {
		t.Fatalf("%s exited", class)
	}
	return j
}
