# Everything here needs Go, make and git. The race detector also needs a C compiler, and make lint and
# the orm, dba, patroni and Kubernetes targets need micromamba. What a script lacks beyond that, it installs or names.

GO      ?= go
BIN     := bin/decree
LAB     := bin/decree-lab
# Every build uses the same settings, and so shares Go's build cache.
export CGO_ENABLED := 0
export GOFLAGS     := $(shell GO='$(GO)' scripts/goflags.sh)
# The property tests take the same seed as the other random tests; see package testseed.
export RAPID_SEED  ?= $(or $(DECREE_TEST_SEED),1)
# testreport prints the results and counts the skipped tests. Under CI it fails on a skip that is
# not in .ci/skips.txt. The tests do not run vet, because make lint does.
REPORT  := $(GO) run ./scripts/testreport
TEST    := $(REPORT) $(GO) test -json -vet=off
# Packages whose short tests need no server or subprocess.
UNIT    := ./coordinator/... ./fsm/... ./cluster/clustertest \
	./participants $(addprefix ./participants/,input marker participanttest/poll remote sim sqldriver statements) \
	$(addprefix ./transport/,access api/... certs internal/... troubles web) \
	$(addprefix ./cmd/internal/,backup cli commands/cluster commands/tx config drivers logs metrics registrations)
# Packages whose tests mostly wait for decree commands and processes.
PROCESS := ./cmd/internal/tests/e2e ./cmd/internal/tests/manual ./cmd/internal/commands/... ./cmd/decree ./cmd/decree-lab
# The race detector would add several minutes for these simulations and enumerations, so make
# test-race runs them without it, and make test-race-slow with it.
SLOW    := ./coordinator/node ./coordinator/sim ./cluster/internal/storage ./fsm ./fsm/internal/history \
	./coordinator/internal/delivery ./coordinator/internal/drive ./coordinator/internal/prepare ./fsm/txn \
	./participants/service/providertest
# This package starts three clusters and three brokers, so it runs alone.
MESSAGES := ./cmd/internal/tests/messages
# Each of these tests keeps a cluster and two database servers busy, so they run alone too.
DISASTERS := ./cmd/internal/tests/disasters
# The long run of random DBA operations.
DBA_RUN  = $(TEST) -count=1 -v -timeout $(TIMEOUT) ./cmd/internal/harness/banktest -dba.operations=40 -dba.resume=15s $(if $(SEED),-dba.seed=$(SEED)) $(DBA)
# This application and the tests of the web UI are separate modules, which ./... does not match.
GOAPP   := cmd/internal/tests/orm/goapp
# Tests of databases and clusters mostly wait, so more packages run at once than there are cores,
# and the slowest start first.
LONGEST := ./participants/postgres ./cluster ./participants/mysql ./transport
# The race detector makes the tests some five times slower; a test that has not
# ended by then hangs.
TIMEOUT ?= 30m
# Only the command line sets the base port, because many shells export PORT for other programs.
PORT    :=

.DEFAULT_GOAL := help
.PHONY: help monitoring build lab unit verify test test-short test-long test-race test-race-slow whole databases downloads databases-matrix nats-versions dba patroni serializable differential serializable-bench check-bench overload-bench narayana-bench batch-bench release-bench release-data failovers sim sim-disasters model fuzz mutants mutants-stand man lint compatible generate check-generated demo tutorial shop bank bank-chaos loads bank-batches chaos disasters drill bench orm-test orm-bench messages messages-test messages-bench reads-bench page-test screenshots packages chart manifest kubernetes clean ci

help: ## show this list
	@awk -F ':.*## ' '/^[a-z-]+:.*## / {printf "  make %-16s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

build: ## build bin/decree, a static binary
	@[ -e $(BIN) ] || echo 'The first build downloads and compiles all dependencies, which takes a few minutes.'
	$(GO) build -ldflags=-s -o $(BIN) ./cmd/decree

lab: build ## build bin/decree-lab too, which has the demo, the bank, chaos and the benchmark suite
	$(GO) build -ldflags=-s -o $(LAB) ./cmd/decree-lab

unit: ## run the tests that need no server or subprocess
	$(REPORT) -allow-skips $(GO) test -json -vet=off -short -p 4 $(UNIT)

test: databases ## run the quick tests, with real databases
	scripts/test.sh quick

test-short: ## run the quick tests, skipping those whose databases are not installed
	scripts/test.sh quick

test-long: databases ## after make test, run what it left out, and the concurrent packages with the race detector
	scripts/test.sh long

# The process tests run beside the others and without the race detector, which would add minutes.
# One of them builds its servers with -race. Results are not cached, because go test cannot see the
# sources of a binary that a test builds.
test-race: databases ## run all tests, including the long ones, most with the race detector
	$(TEST) -count=1 -timeout $(TIMEOUT) $(PROCESS) $(SLOW) & processes=$$!; \
	CGO_ENABLED=1 $(TEST) -count=1 -race -exec "'$(CURDIR)/scripts/race-exec.sh'" -timeout $(TIMEOUT) -p 4 $(LONGEST) $$($(GO) list ./... | grep -vxF "$$($(GO) list $(PROCESS) $(SLOW) $(MESSAGES) $(DISASTERS))"); \
	others=$$?; \
	CGO_ENABLED=1 $(REPORT) $(GO) test -C $(GOAPP) -json -vet=off -count=1 -race -timeout $(TIMEOUT) . || others=$$?; \
	wait $$processes && exit $$others

test-race-slow: ## run the simulations, the storage tests and both log stores with the race detector
	DECREE_TEST_FULL= CGO_ENABLED=1 $(TEST) -count=1 -race -exec "'$(CURDIR)/scripts/race-exec.sh'" -timeout $(TIMEOUT) $(SLOW)
	DECREE_TEST_FULL=1 CGO_ENABLED=1 $(TEST) -count=1 -race -exec "'$(CURDIR)/scripts/race-exec.sh'" -timeout $(TIMEOUT) ./cluster

# These packages' enumerations are cut to a fixed part in make test-race. DECREE_TEST_FULL runs all.
whole: databases ## run the full enumerations, without the race detector
	DECREE_TEST_FULL=1 $(TEST) -count=1 -timeout $(TIMEOUT) -skip BatchedBank ./cluster/... ./fsm/... ./cmd/internal/harness/banktest
	DECREE_TEST_FULL=1 $(TEST) -count=1 -timeout $(TIMEOUT) ./participants/service/providertest
	DECREE_TEST_FULL=1 $(TEST) -count=1 -timeout $(TIMEOUT) -run DamagedNode ./coordinator/node
	DECREE_TEST_FULL=1 $(TEST) -count=1 -timeout $(TIMEOUT) ./cmd/internal/tests/e2e -orders 200 -failovers 5

databases: ## install PostgreSQL, MariaDB, Node and Python for the tests, without starting a server
	scripts/test-databases.sh

downloads: ## install the programs and modules that CI needs
	scripts/downloads.sh

databases-matrix: lab ## test with each version of the databases, or with one (SERVER=mysql-9.7)
	scripts/databases-matrix.sh $(SERVER)

nats-versions: ## test the NATS driver on every tested server version, with loss of quorum
	for server in nats-2 nats-2.10 nats-newest; do \
	  bin=$$(scripts/database-programs.sh $$server) && "$$bin/nats-server" --version && \
	  PATH="$$bin:$$PATH" DECREE_TEST_FULL=1 $(GO) test -count=1 -timeout $(TIMEOUT) -run NATS ./participants/message || exit; \
	done

dba: databases ## run 40 random DBA operations on each database under load (SEED=2 DBA='-dba.only clone')
	$(DBA_RUN) -run RandomDBA
	bin=$$(scripts/database-programs.sh mysql-8.4) && PATH="$$bin:$$PATH" DECREE_TEST_ENGINE=mysql $(DBA_RUN) -run RandomDBA/MySQL
	for server in mariadb-11.8 mysql-8.4; do \
	  bin=$$(scripts/database-programs.sh $$server) && \
	  PATH="$$bin:$$PATH" DECREE_TEST_ENGINE=$${server%-*} $(TEST) -count=1 ./cmd/internal/tests/e2e -run 'InPlace/(MariaDB|MySQL)' || exit; \
	done

patroni: databases ## move money through switchovers, failovers and stray promotions under Patroni
	bin=$$(scripts/database-programs.sh patroni-4.1) && \
	PATH="$$bin:$$PATH" $(TEST) -count=1 -v -timeout $(TIMEOUT) -run Patroni ./cmd/internal/harness/banktest -patroni -dba.resume=15s

serializable: databases ## search 20,000 transactions over three databases for cycles, with and without serializable
	DECREE_TEST_FULL=1 $(TEST) -count=1 -v -timeout 90m ./cmd/internal/tests/serializable $(if $(SEED),-serial.seed=$(SEED))

differential: databases ## compare 15,000 generated races, and values of every type, with and without decree, and batches with separate transactions (SEED=2)
	DECREE_TEST_FULL=1 $(if $(SEED),DECREE_TEST_SEED=$(SEED)) $(TEST) -count=1 -v -timeout 60m ./participants/internal/differential

failovers: ## simulate 1,000,000 failovers (FAILOVERS) of the pure protocol
	$(TEST) -count=1 ./coordinator/internal/drive -v -run '^TestFailovers$$' -timeout 60m -failovers=$(or $(FAILOVERS),1000000) $(if $(SEED),-failovers.seed=$(SEED))

# Run in the directory, go test prints what the simulation came to.
sim: ## simulate 50,000 failovers (FAILOVERS) of whole clusters and check every history
	cd coordinator/sim && $(GO) test -vet=off -run TestFailovers -timeout 2h -sim.failovers=$(or $(FAILOVERS),50000) $(if $(SEED),-sim.seed=$(SEED))

sim-disasters: ## simulate 1,000 clusters (WORLDS) that each go through two drawn disasters, and audit their databases
	cd coordinator/sim && $(GO) test -vet=off -run TestCommitsSurviveDisasters -timeout 2h -sim.disasters=$(or $(WORLDS),1000) $(if $(SEED),-sim.seed=$(SEED))

fuzz: ## fuzz every target for FUZZTIME (30s) each, and print a table
	scripts/fuzz.sh

model: ## search every state of a model of the protocol, and find its seeded bugs
	scripts/model.sh --full

mutants: ## break the protocol on purpose, one bug at a time, and print what catches each
	$(GO) run -C scripts/mutants . $(MUTANTS)

mutants-stand: ## check that every mutant matches the source and compiles
	$(REPORT) $(GO) test -C scripts/mutants -json . && $(GO) run -C scripts/mutants . -check

monitoring: ## check and test the alert rules with promtool
	scripts/monitoring.sh

man: build ## write the manual pages of all commands into bin/man
	env -u DECREE_ENDPOINTS -u DECREE_CA -u DECREE_CERT -u DECREE_KEY -u DECREE_TOKEN_FILE $(BIN) man bin/man

lint: ## run gofmt, go vet, staticcheck, go mod tidy, shellcheck, actionlint, mypy, ruff, ESLint, tsc and Checkstyle
	scripts/lint.sh

compatible: ## check that Go programs written for the last release still compile
	scripts/compatible.sh

release-data: databases ## make a release write the data that every later version must open (RELEASE=0.6.0)
	$(if $(RELEASE),,$(error name a release in scripts/releases.txt, as in make release-data RELEASE=0.6.0))
	$(GO) test -vet=off -count=1 ./cmd/internal/tests/releasedata -write $(RELEASE)

generate: ## regenerate the protobuf code
	scripts/generate.sh

check-generated: ## fail if the checked-in generated code is out of date
	scripts/check-generated.sh

demo: lab ## watch three nodes move money while their leader is killed
	scripts/demo.sh $(if $(PORT),--port $(PORT))

tutorial: build ## run three nodes and two throwaway PostgreSQL databases until Ctrl-C (PORT=8100)
	@exec scripts/tutorial.sh $(if $(PORT),-p $(PORT)) start

# On a new machine compiling takes the processor, and installing the network.
shop: ## run the shop example while its processes are killed, and audit the orders
	$(MAKE) --no-print-directory -j2 build databases
	PATH="$$(scripts/database-programs.sh nats-2):$$PATH" $(GO) run ./cmd/internal/harness/shop $(SHOP)

bank: lab ## move money between real databases for a minute, with a hot account, and audit the balances
	scripts/bank.sh --hot 25%

bank-chaos: lab ## move money for 200 failovers, while nodes, databases, services and links fail
	scripts/bank.sh --faults all --failovers 200 --workers 16 --pace 10ms

loads: databases ## check the scheduler on 2,000 new loads for each experiment (LOADS, SEED), and replay ten fixed ones on PostgreSQL
	DECREE_TEST_SEED=$(or $(SEED),$(DECREE_TEST_SEED),$$(date +%s)) \
	  $(GO) test -vet=off -v -timeout 90m -run GeneratedLoads -bench Replay -benchtime 1x ./coordinator/internal/prepare -loads $(or $(LOADS),2000)

bank-batches: databases ## batch transfers on a hot account through 50 failovers and 25 database crashes, and replay them
	DECREE_TEST_FULL=1 $(TEST) -count=1 -v -timeout 60m -run BatchedBank ./cmd/internal/harness/banktest $(if $(SEED),-batch.seed=$(SEED))

chaos: disasters ## after make disasters, inject faults at every protocol step for 500 failovers, and audit the result
	scripts/chaos.sh --failovers 500 $(CHAOS)

disasters: databases ## roll back or lose data directories under load, with drawn pauses, outages, copies and operators (ROUNDS=5 SEED=2)
	$(TEST) -count=1 -parallel 3 -timeout $(TIMEOUT) $(DISASTERS) -disasters.rounds=$(or $(ROUNDS),1) $(if $(SEED),-disasters.seed=$(SEED))

drill: databases ## lose all disks 100,000 commits after a backup and time the restore, then repeat it at ten times that size
	$(GO) test -vet=off -count=1 -v -timeout 60m -run Drill $(DISASTERS) -drill.commits=100000 -drill.bulk=900000 $(DRILL)

bench: lab databases ## run the benchmarks on an idle machine, or some of them (BENCH='--only databases')
	$(LAB) suite $(BENCH)
	$(if $(BENCH),,$(MAKE) --no-print-directory orm-bench messages-bench reads-bench check-bench serializable-bench overload-bench narayana-bench batch-bench release-bench)

# The build tag keeps these tests out of every other target. They often wait, so more run at once than there are cores.
orm-test: databases ## test the Python, Node, Java and Go libraries with real ORMs, or some of them (ORM='-run MySQL -stacks knex')
	$(TEST) -tags orm -count=1 -parallel 8 -timeout $(TIMEOUT) ./cmd/internal/tests/orm $(ORM)

orm-bench: databases ## measure what decree adds to an order in each ORM, or a part (ORM='-bench Order/Delayed -stacks pg')
	$(GO) test -vet=off -tags orm -run '^$$' -bench . -benchtime 5x ./cmd/internal/tests/orm $(ORM)

messages: databases ## publish 20,000 ordered messages to each broker while it and the leader are killed
	DECREE_TEST_FULL=1 $(TEST) -count=1 -v -parallel 3 -timeout $(TIMEOUT) $(MESSAGES)

messages-test: databases ## the same with 400 messages, and one Kafka broker instead of three
	$(TEST) -count=1 -timeout $(TIMEOUT) $(MESSAGES)

messages-bench: ## compare how fast a backlog of messages drains with each broker's client library
	$(GO) test -vet=off -run '^$$' -bench . -benchtime 1x -timeout $(TIMEOUT) $(MESSAGES)

reads-bench: databases ## measure what ten consistent reads a second cost the writers (one minute)
	$(GO) test -vet=off -run '^$$' -bench ConsistentReads -benchtime 14x ./cmd/internal/harness/banktest

check-bench: databases ## measure what the continuous check of commits costs (one minute)
	$(GO) test -vet=off -run '^$$' -bench CommitCheck -benchtime 20x ./cmd/internal/harness/banktest

serializable-bench: databases ## measure what serializable participants cost in throughput (four minutes)
	$(GO) test -vet=off -run '^$$' -bench . -benchtime 20x ./cmd/internal/tests/serializable

overload-bench: build databases ## compare this version with 0.4.0 under overload (five minutes), or a part (OVERLOAD='-bench Overload/Backlog')
	$(GO) test -C cmd/internal/bench -vet=off -run '^$$' -bench Overload -benchtime 1x -timeout $(TIMEOUT) $(OVERLOAD)

narayana-bench: build databases ## compare the default settings with Narayana (about half an hour), or a part (NARAYANA='-bench Narayana/PostgreSQL-0s/HotRow')
	bin=$$(scripts/database-programs.sh mysql-8.4) && PATH="$$bin:$$PATH" \
	$(GO) test -C cmd/internal/bench -vet=off -run '^$$' -bench Narayana -benchtime 1x -timeout 60m $(NARAYANA)
	$(if $(NARAYANA),,$(MAKE) --no-print-directory orm-bench ORM="-bench 'Spring/./Two|JMS' -benchtime 9x -warm-up 40000 -timeout 60m")

batch-bench: build databases ## compare batched transfers with unbatched ones (five minutes), or a part (BATCH='-bench Batches/HotRow')
	$(GO) test -C cmd/internal/bench -vet=off -run '^$$' -bench Batches -benchtime 1x -timeout $(TIMEOUT) $(BATCH)

release-bench: build databases ## compare the default path with the last release (eight minutes), or a part (RELEASE='-bench Release/HotRow')
	$(GO) test -C cmd/internal/bench -vet=off -run '^$$' -bench Release -benchtime 1x -timeout $(TIMEOUT) $(RELEASE)

page-test: build ## test the web UI in Chromium against three nodes
	scripts/chromium.sh
	$(REPORT) $(GO) test -C cmd/internal/tests/webui -json -vet=off -count 1 -timeout 15m $(PAGE) .

screenshots: build ## take the README's screenshots of the web UI
	scripts/chromium.sh
	$(REPORT) $(GO) test -C cmd/internal/tests/webui -json -count 1 -timeout 15m -run '^TestScreenshots$$' . -args -screenshots $(CURDIR)/transport/web/screenshots

packages: ## check go install, and the .deb under systemd
	scripts/packages.sh

chart: ## lint and render the Helm chart, and check that the Kubernetes manifest is current
	scripts/kubernetes/check.sh

manifest: ## generate scripts/kubernetes/decree.yaml from the Helm chart
	scripts/kubernetes/manifest.sh >scripts/kubernetes/decree.yaml

kubernetes: databases ## as root, test the chart under load on a real Kubernetes control plane (KUBERNETES='-run /Lifecycle')
	scripts/install.sh ip iproute2 && scripts/install.sh jq jq && scripts/install.sh curl curl
	helm=$$(scripts/kubernetes/programs.sh helm) && servers=$$(scripts/kubernetes/programs.sh control-plane) && \
	store=$$(scripts/database-programs.sh seaweedfs) && PATH="$$helm:$$servers:$$store:$$PATH" \
	$(GO) test -C cmd/internal/tests/kubernetes -vet=off -tags kubernetes -parallel 4 -timeout $(TIMEOUT) $(KUBERNETES)

ci: ## run what CI runs, or some of its steps (STEPS='lint test')
	.ci/run $(STEPS)

verify: ## run the long checks that this source has not passed, or some (STEPS='model chaos'), or print the results (STEPS=--status)
	scripts/verify.sh $(STEPS)

clean: ## remove the output of builds and scripts; stop scripts/cluster.sh first
	rm -rf bin
