package orm

import (
	"slices"
	"strings"

	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// A support says on which engines the suite runs a stack. In TestMySQL, "orders" stays on PostgreSQL.
type support struct {
	name            string
	postgres, mysql bool
	long            bool // it runs only in the tier soak, or if the flag -stacks names it
}

// goStacks are the stacks of goapp.
var goStacks = []support{
	{name: "sql", postgres: true, mysql: true},
	{name: "gorm", postgres: true, mysql: true},
	{name: "pgx", postgres: true},
	{name: "pq", postgres: true, long: true}, // database/sql with lib/pq instead of pgx
}

// stacksOfCI has one stack for each language.
var stacksOfCI = []string{"django+pgbouncer", "knex", "jdbc", "gorm"}

func names(list []support) (all []string) {
	for _, s := range list {
		all = append(all, s.name)
	}
	return all
}

// A stack is one way for an application to use decree.
type stack struct {
	orm, language string
	install       func() (launcher, error)
	grpc          bool // the library uses gRPC instead of HTTP
	pgbouncer     bool // the application connects through PgBouncer
}

func (s stack) String() string {
	if s.pgbouncer {
		return s.orm + "+pgbouncer"
	}
	return s.orm
}

// stacksOn returns the selected stacks that work when "billing" is on this engine. With the flag
// -program they are whatever -stacks names, so that the suite can test a third-party adapter.
func stacksOn(engine databases.Engine) []stack {
	if *programCommand != "" && *onlyStacks != "" {
		return stacks(strings.Split(*onlyStacks, ",")...)
	}
	if engine == databases.Postgres && tier.Current() < tier.Verify && *onlyStacks == "" {
		return stacks(stacksOfCI...)
	}
	return stacks(names(slices.DeleteFunc(slices.Concat(pythonStacks, nodeStacks, javaStacks, goStacks), func(s support) bool {
		works := s.postgres && engine == databases.Postgres || s.mysql && engine == databases.MySQL
		return !works || s.long && tier.Current() < tier.Soak && *onlyStacks == ""
	}))...)
}

// stacks returns the stacks with these names, without those that the flag -stacks leaves out.
func stacks(wanted ...string) []stack {
	var all []stack
	for _, name := range wanted {
		if *onlyStacks != "" && !slices.Contains(strings.Split(*onlyStacks, ","), name) {
			continue
		}
		var s stack
		s.orm, s.pgbouncer = strings.CutSuffix(name, "+pgbouncer")
		switch {
		case slices.Contains(names(pythonStacks), s.orm):
			s.language, s.install = "python", installed.python
		case slices.Contains(names(nodeStacks), s.orm):
			s.language, s.install = "node", installed.node
		case slices.Contains(names(javaStacks), s.orm):
			s.language, s.install = "java", installed.java
		case slices.Contains(names(goStacks), s.orm):
			s.language, s.install, s.grpc = "go", installed.goapp, true
		case *programCommand == "":
			panic("unknown stack " + name)
		}
		if *programCommand != "" {
			s.install = func() (launcher, error) { return launcher{args: strings.Fields(*programCommand)}, nil }
		}
		all = append(all, s)
	}
	return all
}
