# CONTRIBUTING.md says which target to run when, and what each needs besides Go, make and git.

GO  ?= go
BIN := bin/decree
# Every build uses the same settings, and so shares Go's build cache.
export CGO_ENABLED := 0
export GOFLAGS     := $(shell GO='$(GO)' scripts/goflags.sh)
# Only the command line sets these, because shells export such names for other programs.
PORT  :=
ARGS  :=
STEPS :=

.DEFAULT_GOAL := help
.PHONY: help build lab man demo tutorial shop databases test test-short lint ci verify soak bench generate release-data screenshots clean

help: ## show this list
	@awk -F ':.*## ' '/^[a-z-]+:.*## / {printf "  make %-13s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

build: ## build bin/decree, a static binary
	@[ -e $(BIN) ] || echo 'The first build downloads and compiles all dependencies, which takes a few minutes.'
	$(GO) build -ldflags=-s -o $(BIN) ./cmd/decree

lab: build ## build bin/decree-lab too, which has the demo, the bank and chaos
	$(GO) build -ldflags=-s -o bin/decree-lab ./cmd/decree-lab

man: build ## write the manual pages of all commands into bin/man
	env -u DECREE_ENDPOINTS -u DECREE_CA -u DECREE_CERT -u DECREE_KEY -u DECREE_TOKEN_FILE $(BIN) man bin/man

demo: lab ## watch three nodes move money while their leader is killed
	scripts/demo.sh $(if $(PORT),--port $(PORT))

tutorial: build ## run three nodes and two throwaway PostgreSQL databases until Ctrl-C (PORT=8100)
	@exec scripts/tutorial.sh $(if $(PORT),-p $(PORT)) start

# On a new machine compiling takes the processor, and installing the network.
shop: ## run the shop example while its processes are killed, and audit the orders
	$(MAKE) --no-print-directory -j2 build databases
	scripts/with-programs.sh nats-2 $(GO) run ./cmd/internal/harness/shop $(SHOP)

databases: ## install PostgreSQL, MariaDB, Node and Python for the tests, without starting a server
	scripts/test-databases.sh

test: databases ## run the quick tests of every package, with real databases (ARGS=./fsm/...)
	scripts/test.sh $(ARGS)

test-short: ## the same, but skip the tests whose databases are not installed
	scripts/test.sh -short $(ARGS)

lint: ## run the formatters, linters and type checkers of all languages
	scripts/lint.sh

ci: ## run the checks that every change must pass (STEPS='lint chaos', or STEPS=--list)
	.ci/run $(STEPS)

verify: ## run the checks for a release on new seeds, apart from those that have passed (STEPS=--status)
	scripts/verify.sh $(STEPS)

soak: ## run the random checks at full volume, on new seeds (STEPS=coordinator ROUNDS=3)
	scripts/verify.sh --soak $(or $(ROUNDS),1) $(STEPS)

bench: build databases ## run a benchmark on an idle machine, or list them (WHAT=release ARGS='-bench Release/HotRow')
	scripts/bench.sh $(WHAT) $(ARGS)

generate: ## regenerate the protobuf code, and the Kubernetes manifest from the Helm chart
	scripts/generate.sh
	scripts/kubernetes/manifest.sh >scripts/kubernetes/decree.yaml

release-data: databases ## make a release write the data that every later version must open (RELEASE=0.7.0)
	$(if $(RELEASE),,$(error name a release in scripts/releases.txt, as in make release-data RELEASE=0.7.0))
	$(GO) test -vet=off -count=1 ./cmd/internal/tests/releasedata -write $(RELEASE)

screenshots: ## take the README's screenshots of the web UI
	scripts/chromium.sh
	$(GO) test -C cmd/internal/tests/webui -count=1 -run '^TestScreenshots$$' . -screenshots $(CURDIR)/transport/web/screenshots

clean: ## remove the output of builds and scripts; stop scripts/cluster.sh first
	rm -rf bin
