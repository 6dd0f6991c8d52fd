package bench

import (
	"bufio"
	"cmp"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"text/tabwriter"
	"time"

	"github.com/decree-tx/decree/participants/participanttest/databases"
)

// jvmWarmUp is a number of transfers. HotSpot's optimizing compiler waits for up to 15,000 calls of a method.
const jvmWarmUp = 20_000

// BenchmarkNarayana compares decree's default settings with Narayana on the same servers, and prints one table. The
// sides take turns, so that both see the same noise. A missed goal is not an error, but a wrong sum is.
func BenchmarkNarayana(b *testing.B) {
	table := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', tabwriter.AlignRight)
	fmt.Fprintln(table, "\nServers\tLinks\tLoad\tdecree/s\tNarayana/s\tRatio\tRange\tGoal\tBatched\t")
	defer table.Flush()
	loads := func(goals ...string) []transferLoad {
		all := []transferLoad{
			{name: "1Client", clients: 1, rows: defaultRows},
			{name: "8Clients", clients: 8, rows: defaultRows},
			{name: "32Clients", clients: 32, rows: defaultRows},
			{name: "64Clients", clients: 64, rows: defaultRows},
			{name: "64Inline", clients: 64, rows: defaultRows, inline: true},
			// A hot row comes last, because its old versions slow the database. Narayana gets its best number of clients.
			{name: "HotRow", clients: 64, rows: 1, narayana: []int{2, 8, 64}},
		}
		for i, goal := range goals {
			all[i].goal = goal
		}
		return all
	}
	for _, setup := range []struct {
		transferServers
		loads []transferLoad
	}{
		{transferServers{engine: databases.Postgres}, loads("", "0.7", "2", "3", "3", "8")},
		{transferServers{engine: databases.MariaDB}, loads("", "", "", "2")},
		{transferServers{engine: databases.MySQL}, loads("", "", "", "2")},
		{transferServers{engine: databases.Postgres, delay: time.Millisecond}, loads()},
		{transferServers{engine: databases.Postgres, delay: 5 * time.Millisecond}, loads()},
	} {
		b.Run(fmt.Sprint(setup.engine, "-", setup.delay), func(b *testing.B) {
			w := startTransferWorld(b, setup.transferServers, thisBuild(b).path)
			decree, narayana := w.decreeSide("decree", true), w.startNarayana()
			w.links.SetDelay(setup.delay)
			for _, l := range setup.loads {
				b.Run(l.name, func(b *testing.B) {
					w.load, w.b = l, b
					baseline := l.againstNarayana(decree, narayana)
					ratio := decree.ratio(baseline, func(t turnFigures) float64 { return t.rate })
					fmt.Fprintf(table, "%s\t%s\t%s\t%.0f\t%.0f\t%.2f\t%.2f-%.2f\t%s\t%.0f%%\t\n", setup.engine, setup.delay, l.name, decree.rate().Median, baseline.rate().Median,
						ratio.Median, ratio.Least, ratio.Most, l.goal, FigureOver(decree.turns, func(t turnFigures) float64 { return 100 * t.batched }).Median)
					b.ReportMetric(0, "ns/op")
				})
			}
			w.b = b
			w.audit()
		})
	}
}

// againstNarayana measures a load on both, and returns Narayana's fastest side.
func (l transferLoad) againstNarayana(decree *side, narayana func(clients int) *side) *side {
	sides := []*side{decree}
	if l.narayana == nil {
		l.narayana = []int{l.clients}
	}
	for _, clients := range l.narayana {
		sides = append(sides, narayana(clients))
	}
	decree.world.measure(decree, warmUp)
	alternate(sides)
	best := slices.MaxFunc(sides[1:], func(a, b *side) int { return cmp.Compare(a.rate().Median, b.rate().Median) })
	if testing.Verbose() {
		l.report([]*side{decree, best})
	}
	if *apiProfile > 0 {
		decree.world.profileLeader(decree)
	}
	return best
}

// startNarayana starts a JVM and warms it up. It returns a function that makes a side with some number of clients.
func (w *transferWorld) startNarayana() func(clients int) *side {
	const database = "narayana"
	const script = `set -e; PATH="$("$0/scripts/orm-programs.sh" java):$PATH"
mvn --batch-mode --quiet -f "$0/cmd/internal/bench/testdata" dependency:build-classpath -Dmdep.outputFile="$PWD/classpath" \
  -Dmaven.repo.local="${XDG_CACHE_HOME:-$HOME/.cache}/decree-orm/maven" >&2
exec java -cp "$(cat classpath)" -Dorg.jboss.logging.provider=jdk -DCoordinatorEnvironmentBean.transactionStatusManagerEnable=false \
  "$0/cmd/internal/bench/testdata/NarayanaTransfers.java" "$@"`
	w.createAccounts(database)
	root, err := filepath.Abs(repositoryRoot)
	mustSucceed(w.b, err)
	jvm := exec.CommandContext(w.b.Context(), "sh", "-c", script, root, questionMarks.Replace(moveSQL))
	// MySQL's driver takes two servers with the same host name for one, whatever their ports.
	for _, address := range []string{w.addresses[0], strings.Replace(w.addresses[1], "127.0.0.1", "localhost", 1)} {
		jvm.Args = append(jvm.Args, fmt.Sprintf(map[databases.Engine]string{
			databases.Postgres: "jdbc:postgresql://%s/%s?user=postgres&sslmode=disable",
			databases.MariaDB:  "jdbc:mariadb://%s/%s?user=root",
			databases.MySQL:    "jdbc:mysql://%s/%s?user=root&sslMode=DISABLED",
		}[w.engine], address, database))
	}
	jvm.Dir, jvm.Stderr = w.b.TempDir(), os.Stderr
	input, inErr := jvm.StdinPipe()
	output, outErr := jvm.StdoutPipe()
	mustSucceed(w.b, errors.Join(inErr, outErr, jvm.Start()))
	w.b.Cleanup(func() { _ = jvm.Wait() }) // The end of the context has killed it.
	lines := bufio.NewReader(output)
	run := func(clients, rows int, length time.Duration) (all []response) {
		fmt.Fprintln(input, clients, rows, length.Milliseconds())
		line, err := lines.ReadString('\n')
		mustSucceed(w.b, err)
		for times := strings.NewReader(strings.TrimSpace(line)); times.Len() > 0; {
			var r response
			_, err := fmt.Fscan(times, &r.sent, &r.answered)
			mustSucceed(w.b, err)
			all = append(all, r)
		}
		return all
	}
	for w.commits[database] < jvmWarmUp {
		w.commits[database] += len(run(64, defaultRows, warmUp))
	}
	return func(clients int) *side {
		return &side{
			world: w, name: fmt.Sprintf("Narayana with %d", clients), database: database, pids: []int{jvm.Process.Pid},
			run: func(length time.Duration) []response { return run(clients, w.load.rows, length) },
		}
	}
}
