#!/usr/bin/env bash
# Runs the Go tests that CI needs besides "make test", and repeats a test only to give it the race
# detector. The argument is the list of tests that "make test" skipped, as "./PACKAGE TEST" lines.
set -uo pipefail
cd "$(dirname "$0")/.." || exit 1
postponed=${1:?run make test-long instead of this script}

harness=./cmd/internal/harness
# These packages share state between goroutines, so they run again with the race detector.
concurrent=(
  ./cluster ./participants/message ./transport ./coordinator ./cmd/internal/daemon ./fsm/async
  ./participants/{grpc,kv,remote,service,sqldriver} ./transport/{api/...,branch,client,internal/...}
)
# "make test" has run these tests of large sizes and long outages, which the detector makes very slow.
large='^Test(LongOutageHasBoundedCost|DeadParticipantIsBounded|DeadlinesAreBounded|IsolatedNodeDoesNotStop|ListsThatCannotBeTrusted)$'

# Results are not cached, because go test cannot see the sources of a binary that a test builds.
run() { go run ./scripts/testreport go test "$@" -json -vet=off -count=1 -timeout 30m; }
race() { CGO_ENABLED=1 run "$@" -race -exec "'$PWD/scripts/race-exec.sh'"; }

# The suites of the harness test other processes, which the race detector would not see. One e2e test
# builds its servers with it. The slowest suites start first, and outbox has a step of its own.
suites() {
  local packages
  mapfile -t packages < <(go list "$harness/..." | grep -v '/outbox$')
  run -p 3 "$harness"/{e2e,banktest,manual} "${packages[@]}" ./participants/participanttest/databases
}

# The other packages run only their skipped tests, and the conformance suite of the SQL drivers.
skipped_tests() {
  local package name packages=() names=TestConformance
  while read -r package name; do
    [[ $package == "$harness"/* || " ${concurrent[*]} " == *" $package "* ]] && continue
    packages+=("$package") names+="|$name"
  done <"$postponed" || return
  race -run "^($names)\$" "${packages[@]}"
}

status=0
suites &
race -skip "$large" "${concurrent[@]}" || status=1
skipped_tests || status=1
race -C "$harness/orm/goapp" . || status=1
wait $! || status=1
exit "$status"
