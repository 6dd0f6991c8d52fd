# Everything here needs Go, make and git, and make test-race a C compiler too. What a
# script lacks beyond that, it installs or names.

GO      ?= go
BIN     := bin/decree
# Compiled alike, all targets but test-race share Go's build cache. grpcnotrace leaves out
# gRPC's own tracing page, 4 MB that decree does not serve.
export CGO_ENABLED := 0
export GOFLAGS     := $(shell $(GO) env GOFLAGS) -trimpath -tags=grpcnotrace
# make lint vets.
TEST    := $(GO) test -vet=off
# The tools that try decree out have long tests of their own: make test-race. Tests of
# databases and clusters mostly wait, so that more packages run than there are cores, and
# those that take longest come first.
LONGEST := ./participants/postgres ./cluster ./participants/mysql
QUICK   := -p 4 -short $(LONGEST) $$($(GO) list ./... | grep -vE '/cmd/internal/(bank|bench|chaos|demo|faults|testcluster)|/databases')
# The race detector makes the tests some five times slower; a test that has not
# ended by then hangs.
TIMEOUT ?= 20m

.DEFAULT_GOAL := help
.PHONY: help monitoring build test test-short test-race whole databases databases-matrix failovers sim model fuzz mutants mutants-stand man lint compatible generate check-generated demo shop bank bank-chaos chaos bench page-test screenshots packages clean ci

help: ## show this list
	@awk -F ':.*## ' '/^[a-z-]+:.*## / {printf "  make %-16s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

build: ## build bin/decree, a static binary
	$(GO) build -ldflags=-s -o $(BIN) ./cmd/decree

test: databases ## run the quick tests, with real databases
	$(TEST) $(QUICK)

test-short: ## the same, without the tests whose databases are not here
	$(TEST) $(QUICK)

# The commands are tested beside the others, and without the detector: their tests wait for
# processes, and would wait for minutes more.
test-race: databases ## run all tests, the long ones too, with the race detector
	$(TEST) -timeout $(TIMEOUT) ./cmd/decree & commands=$$!; \
	CGO_ENABLED=1 $(TEST) -race -timeout $(TIMEOUT) -p 4 $(LONGEST) $$($(GO) list ./... | grep -v '/cmd/decree$$'); \
	others=$$?; wait $$commands && exit $$others

# What enumerates: each crash point, each byte. Under the race detector, where that takes
# some ten times as long and finds nothing more, make test-race has a part of it each day.
# What a transaction costs is counted alone: other tests would add to it.
whole: ## run whole, without the race detector, what the other tests do a part of
	$(TEST) -timeout $(TIMEOUT) ./cluster ./fsm ./fsm/txn
	$(TEST) -run '^TestLoneTransactionWakesFewThreads$$' ./cmd/decree

databases: ## install what tests need of PostgreSQL, MariaDB, Node and Python; starts no server
	scripts/test-databases.sh

databases-matrix: build ## test with each version of the databases, or with one (SERVER=mysql-9.7)
	scripts/databases-matrix.sh $(SERVER)

failovers: ## 1,000,000 failovers (FAILOVERS) of the pure protocol, on one goroutine a world
	cd fsm/txn && $(GO) test -v -run '^TestFailovers$$' -timeout 60m -failovers=$(or $(FAILOVERS),1000000) $(if $(SEED),-failovers.seed=$(SEED))

# Run in the directory, go test prints what the simulation came to.
sim: ## 50,000 failovers (FAILOVERS) of whole clusters in virtual time, every history judged
	cd coordinator/sim && $(GO) test -run TestFailovers -timeout 60m -sim.failovers=$(or $(FAILOVERS),50000) $(if $(SEED),-sim.seed=$(SEED))

fuzz: ## fuzz every target for FUZZTIME (30s) each, and print a table
	scripts/fuzz.sh

model: ## search every state of a model of the protocol, and find its seeded bugs
	scripts/model.sh --full

mutants: ## break the protocol on purpose, one bug at a time, and print what catches each
	$(GO) run -C scripts/mutants . $(MUTANTS)

mutants-stand: ## check that every mutant matches the source and compiles
	$(GO) test -C scripts/mutants . && $(GO) run -C scripts/mutants . -check

monitoring: ## check the alerts, and what fires them, with promtool
	scripts/monitoring.sh

man: build ## write the manual pages of all commands into bin/man
	env -u DECREE_ENDPOINTS -u DECREE_CA -u DECREE_CERT -u DECREE_KEY -u DECREE_TOKEN_FILE $(BIN) man bin/man

lint: ## gofmt, go vet, staticcheck, tidiness, shellcheck
	scripts/lint.sh

compatible: ## check that Go programs written for the released version still compile
	scripts/compatible.sh

generate: ## regenerate the protobuf code
	scripts/generate.sh

check-generated: ## fail if the checked-in generated code is not what generate makes
	scripts/check-generated.sh

demo: build ## watch three nodes move money while their leader is killed
	scripts/demo.sh

# On a new machine compiling takes the processor, and installing the network.
shop: ## sell from two databases while all that takes part is killed, and compare the books
	$(MAKE) --no-print-directory -j2 build databases
	PATH="$$(scripts/database-programs.sh nats-2):$$PATH" $(GO) run ./cmd/shop $(SHOP)

bank: build ## move money between real databases for a minute, with a hot account, and audit every coin
	scripts/bank.sh --hot 25%

bank-chaos: build ## move money for 200 failovers, while nodes, databases, services and links fail
	scripts/bank.sh --faults all --failovers 200 --workers 16 --pace 10ms

chaos: ## break real processes at every step of the protocol until 500 leaders fell, and audit
	scripts/chaos.sh --failovers 500 $(CHAOS)

bench: build databases ## measure decree's speed in 20 quiet minutes, or a part (BENCH='--only databases')
	$(BIN) bench suite $(BENCH)

page-test: build ## use the page in a real Chromium, against three real nodes
	scripts/chromium.sh
	$(GO) test -C scripts/page -count 1 -timeout 15m $(PAGE) .

screenshots: build ## take the README's picture of the page, of three real nodes
	scripts/chromium.sh
	$(GO) test -C scripts/page -count 1 -timeout 15m -run '^TestScreenshots$$' . -args -screenshots $(CURDIR)/transport/web/screenshots

packages: ## check go install, the .deb under systemd, and the Kubernetes manifests
	scripts/packages.sh

ci: ## what CI runs
	.ci/run

clean: ## remove what the build and the scripts left; stop scripts/cluster.sh first
	rm -rf bin
