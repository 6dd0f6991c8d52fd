#!/usr/bin/env bash
# Runs the Go tests that CI needs besides "make test", and repeats a test only to give it the race
# detector. The argument is the list of tests that "make test" skipped, as "./PACKAGE TEST" lines.
set -uo pipefail
cd "$(dirname "$0")/.." || exit 1
postponed=${1:?run make test-long instead of this script}

harness=./cmd/internal/harness tests=./cmd/internal/tests
# These packages share the most state between goroutines, so they run again with the race detector.
concurrent=(
  ./participants/message ./cluster ./transport ./coordinator/node ./coordinator ./cmd/internal/daemon ./fsm/async
  ./participants/{grpc,remote,sqldriver} ./transport/{api/...,client,internal/...}
)
# "make test" has run these tests of large sizes and long outages, which the detector makes very slow.
# "make verify" runs them with it.
large=(
  TestIsolatedNodeDoesNotStop TestOpenRejectsCorruptDirectory TestFollowerSurvivesAFailedAppend
  TestFollowerAppendsAfterInstalledSnapshot TestFollowerCatchesUpOverSlowLink
  TestTransferToANodeThatHasJustRestarted TestStaleFollowerCannotConfirmRemoval
  TestRecoveredNodeIgnoresFormerPeers TestRestartedFollowerCatchesUpWithoutBackoff
  TestRejoiningFollowerDoesNotDeposeLeader TestAClusterIsRecoveredFromANodeThatProtectedItsLog
  TestDeadParticipantIsBounded TestDeadlinesAreBounded
  TestInvalidRecoverListIsRejected TestSubmissionAllocations
  TestOvernightLoadKeepsMemoryAndDiskBounded TestRetentionOfEarlierLeadersAppliesUntilItIsRecorded
  TestRetentionFallsOnceEveryMemberHasLoweredIt TestLongestRetentionAppliesWhileItsMemberIsDown
  TestKeysAreKeptForTheRetentionAtAnyRate TestAFullMemoryRejectsTransactionsAndKeepsKeys
  TestNewLeaderFollowsOnlyPlausibleClockJumps TestHorizonAdvancesInAnIdleCluster
  TestWaitingTransactionsAreSmall TestADamagedNodeRefusesOrAnswersCorrectly TestLogEntriesPerTransaction
  TestFailingDeliveriesAreSetAsideAndDoNotDelayOthers TestOutageLeaksNothingAndDelaysNoOtherParticipant
  TestTheHorizonWaitsForUncheckedCommits TestHorizonWaitsForEveryNameOfAMarkerTable TestARestartedLeaderChecksItsClock
  TestBrokenStreamsAreReopenedWithBackoff TestRollingMigrationToWAL TestFollowerRecoversFromInterruptedSnapshot
  TestCommitsContinueUnderOverload TestSlowParticipantWithCapacityIsNotThrottled TestChangeOfLatencyCausesNoRefusals
  TestHungServiceLeavesPreparedSlotsToOthers TestLimitReturnsWhenAHangEnds TestFloodDoesNotStarveOtherClients
  TestBacklogDrainsAtThePaceOfItsService TestBlocksAtAHungServiceLeavePreparedSlotsToOthers TestBurstThatFitsItsTimeoutCommits
  TestOnlyImpossibleNumbersOfValuesAreRejected
)
# These check the test tools rather than the coordinator, or are variants of a test that runs here.
# "make test-race" runs them.
tools=(
  TestInterruptedRunCleansUp TestKilledRunLeavesNothingBehind TestBankStopsAfterEnoughFailovers TestCutLinksCauseUnknownOutcomes
  TestChaosLeavesNothing TestSerializableIsolationAloneHasCycles
  TestAuditDetectsALeftoverPreparedTransaction TestBank TestBankWithFailovers
  TestTutorialScriptCleansUpAfterAnInterruptedStart
)

# A renamed test would make this script slower without any other sign.
defined=$(git grep -ohE '^func Test[A-Za-z0-9_]+' -- '*_test.go')
for name in "${large[@]}" "${tools[@]}"; do
  grep -qxF "func $name" <<<"$defined" || echo "test-long.sh: warning: it lists $name, but there is no such test" >&2
done

# pattern NAME... prints a regular expression that matches exactly these tests.
pattern() { local IFS='|'; echo "^($*)$"; }

# Results are not cached, because go test cannot see the sources of a binary that a test builds.
run() { go run ./scripts/testreport go test "$@" -json -vet=off -count=1 -timeout 30m; }
race() { CGO_ENABLED=1 run "$@" -race -exec "'$PWD/scripts/race-exec.sh'"; }

# The suites of the harness test other processes, which the race detector would not see. One e2e test
# builds its servers with it. "make test" has run the batched bank.
suites() { run -skip "$(pattern "${tools[@]}" TestBatchedBankMatchesItsReplay)" "$@"; }

# The other packages run only their skipped tests.
skipped_tests() {
  local package name packages=() names=()
  while read -r package name; do
    [[ $package == "$harness"/* || $package == "$tests"/* || " ${concurrent[*]} " == *" $package "* ]] && continue
    names+=("$name") packages+=("$package")
  done <"$postponed" || return
  race -p 3 -run "$(pattern "${names[@]}")" "${packages[@]}"
}

# The suites mostly wait and the race detector mostly computes, so they run side by side. Only two
# e2e tests run at once, because each server has its own session, and Linux can share the processor
# equally between sessions. More servers would starve the other tests.
status=0
{
  suites -parallel 2 "$tests/e2e" || status=1
  suites "$tests/manual" || status=1
  exit "$status"
} &
servers=$!
race -p 3 -skip "$(pattern "${large[@]}")" "${concurrent[@]}" || status=1
skipped_tests || status=1
race -C "$tests/orm/goapp" . || status=1
mapfile -t machinery < <(go list "$harness"/... | grep -v '/demo$') # A test of the manual runs the demo.
suites -p 3 "$harness"/banktest "$tests"/serializable "${machinery[@]}" || status=1
wait "$servers" || status=1
exit "$status"
