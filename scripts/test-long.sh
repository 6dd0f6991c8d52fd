#!/usr/bin/env bash
# Runs the Go tests that CI needs besides "make test", and repeats a test only to give it the race
# detector. The argument is the list of tests that "make test" skipped, as "./PACKAGE TEST" lines.
set -uo pipefail
cd "$(dirname "$0")/.." || exit 1
postponed=${1:?run make test-long instead of this script}

harness=./cmd/internal/harness tests=./cmd/internal/tests
# These packages share the most state between goroutines, so they run again with the race detector.
concurrent=(
  ./cluster ./participants/message ./transport ./coordinator ./cmd/internal/daemon ./fsm/async
  ./participants/{grpc,remote,sqldriver} ./transport/{api/...,client,internal/...}
)
# "make test" has run these tests of large sizes and long outages, which the detector makes very slow.
large=(
  TestIsolatedNodeDoesNotStop TestOpenRejectsCorruptDirectory
  TestFollower{SurvivesAFailedAppend,AppendsAfterInstalledSnapshot,CatchesUpOverSlowLink}
  TestLongOutageHasBoundedCost TestDeadParticipantIsBounded TestDeadlinesAreBounded
  TestListsThatCannotBeTrusted TestSubmissionAllocations
)
# These check the test tools rather than the coordinator. "make test-race" runs them.
tools=(
  TestStopped TestKilledOutright TestBankClosesAfterFailovers TestCutLinksAreFelt TestDemoStopped
  TestChaosLeavesNothing TestSerializableIsolationAloneHasCycles
)

# pattern NAME... prints a regular expression that matches exactly these tests.
pattern() { local IFS='|'; echo "^($*)$"; }

# Results are not cached, because go test cannot see the sources of a binary that a test builds.
run() { go run ./scripts/testreport go test "$@" -json -vet=off -count=1 -timeout 30m; }
race() { CGO_ENABLED=1 run "$@" -race -exec "'$PWD/scripts/race-exec.sh'"; }

# The suites of the harness test other processes, which the race detector would not see. One e2e test
# builds its servers with it.
suites() { run -skip "$(pattern "${tools[@]}")" "$@"; }

# The other packages run only their skipped tests, and the conformance suite of the SQL drivers.
skipped_tests() {
  local package name packages=() names=(TestConformance)
  while read -r package name; do
    [[ $package == "$harness"/* || $package == "$tests"/* || " ${concurrent[*]} " == *" $package "* ]] && continue
    packages+=("$package") names+=("$name")
  done <"$postponed" || return
  race -run "$(pattern "${names[@]}")" "${packages[@]}"
}

# The e2e tests run one at a time, so they start first. The groups beside them take turns, because
# the suites' many server processes would leave the other tests too little of the processor.
status=0
suites "$tests/e2e" &
e2e=$!
race -p 3 -skip "$(pattern "${large[@]}")" "${concurrent[@]}" || status=1
skipped_tests || status=1
race -C "$tests/orm/goapp" . || status=1
suites -p 3 "$tests"/{manual,serializable} "$harness"/{banktest,...} || status=1
wait "$e2e" || status=1
exit "$status"
