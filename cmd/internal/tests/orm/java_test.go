package orm

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/transport/access"
	"github.com/decree-tx/decree/transport/certs"
)

// javaStacks are the stacks of the Java library's scenario program.
var javaStacks = []support{
	{name: "jdbc", postgres: true, mysql: true},
	{name: "spring-data-jpa", postgres: true, mysql: true},
}

// quickJVM makes a short-lived JVM use less CPU time.
const quickJVM = "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC"

// installJava runs "mvn install" on a copy of the library, and builds the scenario program and the
// other tests against the installed jars.
func (in *installation) installJava() (launcher, error) {
	bin, err := in.script("orm-programs.sh", "java")
	if err != nil {
		return launcher{}, err
	}
	cache, err := os.UserCacheDir()
	if err != nil {
		return launcher{}, err
	}
	tests := filepath.Join(in.dir, "java")
	l := launcher{
		// env finds java on the PATH below.
		args: []string{"env", "java", "-cp", tests + "/target/classes:" + tests + "/target/dependency/*", "io.github.decreetx.tests.Scenario"},
		env: []string{
			"PATH=" + bin + string(os.PathListSeparator) + os.Getenv("PATH"),
			"JDK_JAVA_OPTIONS=" + quickJVM,
			// The user's own Maven repository must not get this build of the library.
			"MAVEN_OPTS=" + os.Getenv("MAVEN_OPTS") + " -Dmaven.repo.local=" + filepath.Join(cache, "decree-orm", "maven"),
			"_JAVA_SR_SIGNUM=40", // The JVM would otherwise keep SIGUSR2 for itself.
		},
	}
	if _, err := in.vectors(); err != nil {
		return l, err
	}
	if err := in.copy(javaLibrary, in.source(javaLibrary)); err != nil {
		return l, err
	}
	if err := in.copy(javaLibrary+"/tests", tests); err != nil {
		return l, err
	}
	if err := maven(in.source(javaLibrary), l.env, "install"); err != nil {
		return l, err
	}
	return l, maven(tests, l.env, "test-compile", "dependency:copy-dependencies", "-DincludeScope=runtime")
}

// maven makes warnings errors. The projects do not, so that a newer JDK cannot break a user's build.
func maven(dir string, env []string, args ...string) error {
	_, err := run(dir, env, "env", append([]string{"mvn", "--batch-mode", "--quiet", "-Dmaven.compiler.failOnWarning=true"}, args...)...)
	return err
}

// testJTARules covers the transactions that decree hears of only at the commit, or not at all.
func testJTARules(t *testing.T, w *world, p *program) {
	w.subtest(t, p, "LocalTransactionsMakeNoCall", func(t *testing.T) {
		r := order(w.newID())
		r.Plain = true // Each insert gets a JTA transaction of its own.
		p.run(t, r, "committed")
		if slices.ContainsFunc(p.tap.recording(), func(e exchange) bool { return e.to == nodes }) {
			t.Error("the program called decree")
		}
	})
	if tier.Current() < tier.Verify { // The orphan scan takes up to 30 seconds.
		return
	}
	w.subtest(t, p, "KilledBeforeItsOnlyCall", func(t *testing.T) {
		id, commit := w.newID(), p.tap.holdRequest("commit")
		p.send(order(id))
		p.await(t, commit)
		p.kill()
		w.awaitNothingPrepared(t, p)
		w.wantRows(t, id, false)
		check(t, p.start())
	})
}

// TestJavaLibrary runs the JUnit tests that need databases, also with the last release's library and with its server.
func TestJavaLibrary(t *testing.T) {
	tier.From(t, tier.Verify)
	t.Parallel()
	skipIfEmpty(t, stacks(names(javaStacks)...))
	current, tests := must(t, installed.decree), filepath.Join(installed.dir, "java")
	runJUnit(t, current, tests, "surefire:test")
	selected := "-Dtest=**/tests/*Test"
	if tier.Current() < tier.Soak {
		selected = "-Dtest=**/tests/ClientTest"
	}
	withReleasedLibrary(t, javaLibrary, func(t *testing.T, released string) {
		runJUnit(t, current, released, append(addTestsModule(t, released), selected)...)
	})
	withReleasedServer(t, func(t *testing.T, decree string) { runJUnit(t, decree, tests, "surefire:test", selected) })
}

// addTestsModule makes a copy of the library build together with its tests, because installing it could replace the
// current one. It returns Maven's arguments for running them.
func addTestsModule(t *testing.T, library string) []string {
	editPOM(t, library, "</modules>", "<module>tests</module></modules>")
	return []string{"test", "--projects", "tests", "--also-make", "-Dsurefire.failIfNoSpecifiedTests=false"}
}

// TestJavaLibraryOnSpringBoot3 runs the starter's tests with the same jars on the oldest supported Spring Boot.
func TestJavaLibraryOnSpringBoot3(t *testing.T) {
	tier.From(t, tier.Verify)
	t.Parallel()
	skipIfEmpty(t, stacks(names(javaStacks)...))
	tests := filepath.Join(t.TempDir(), "tests")
	check(t, installed.copy(javaLibrary+"/tests", tests))
	editPOM(t, tests, `(spring-boot-starter-parent</artifactId>\s*<version>)[^<]+`, "${1}3.5.16")
	selected := "-Dtest=StarterTest,RoutingTest,BeanChoicesTest,BlockScopeTest,RenamedMembersTest,OpenInViewTest,RoutedEntitiesTest,EntityCollectionsTest"
	if tier.Current() == tier.Soak {
		selected += ",EmbeddedDatabaseTest*,TestModeTest"
	}
	runJUnit(t, must(t, installed.decree), tests, "test", "--activate-profiles", "boot3", selected)
}

// editPOM replaces a regular expression in a Maven project's pom.xml.
func editPOM(t *testing.T, dir, pattern, replacement string) {
	t.Helper()
	path, re := filepath.Join(dir, "pom.xml"), regexp.MustCompile(pattern)
	text, err := os.ReadFile(path)
	if !re.Match(text) {
		t.Fatalf("%s does not match %s: %v", path, pattern, err)
	}
	check(t, os.WriteFile(path, re.ReplaceAll(text, []byte(replacement)), 0o644))
}

// runJUnit runs Maven with new databases, and a cluster that requires TLS and a token.
func runJUnit(t *testing.T, decree, dir string, args ...string) {
	t.Helper()
	java := must(t, installed.java)
	token, line := access.NewToken(certs.Identity{Role: certs.Client, Name: "shop"})
	w := startWorldOf(t, decree, databases.MySQL, localcluster.Config{Nodes: 1, Access: []string{line}})
	check(t, w.billing.server.Exec(t.Context(), "", "GRANT XA_RECOVER_ADMIN ON *.* TO app"))
	env := slices.Concat(java.env, w.newProgram(t, stack{}, false).env,
		[]string{"DECREE_ENDPOINTS=" + w.cluster.Nodes[0].HTTP, "DECREE_TOKEN=" + token, "DECREE_CA=" + w.cluster.Operator().CA})
	rejected := newCertificates(t).Operator()
	env = append(env, "REJECTED_CERT="+rejected.Certificate, "REJECTED_KEY="+rejected.Key)
	check(t, maven(dir, env, args...))
	w.settle(t)
}
