#!/usr/bin/env bash
# Usage: scripts/test.sh quick | long
#
# Divides the Go tests between "make test" and "make test-long". The long part repeats a test only to
# give it the race detector. A package that no list names belongs to the quick part.
set -uo pipefail
cd "$(dirname "$0")/.." || exit 1
go=${GO:-go}
# The tests that -short skipped in the quick part, as "./PACKAGE TEST" lines.
postponed=bin/postponed-tests.txt

harness=./cmd/internal/harness tests=./cmd/internal/tests
# "decree bench" and the packages with which it starts processes are tested together with the harness.
bench=(./cmd/internal/{bench/...,localcluster})
# These packages take long to link or to run. The long part runs them with -short, which shortens their enumerations.
slow=(
  ./coordinator/sim ./fsm/internal/history ./cluster/internal/storage ./participants/http ./scripts/testreport
  ./cmd/internal/{cli,doctor,drivers,metrics,registrations} ./cmd/internal/commands/*/ ./cmd/decree-lab
)
# These start servers. The long part runs them whole.
with_servers=(./cmd/internal/{commands,backup} ./participants/service/providertest ./transport/branch/{decreepg,decreesql})
# These share the most state between goroutines, so the long part runs them whole, with the race detector.
only_with_race=(./participants/message ./cluster ./transport ./cmd/internal/daemon ./participants/grpc)
concurrent=(
  "${only_with_race[@]}" ./coordinator ./cmd/embedded ./fsm/support/async
  ./coordinator/internal/{commitcheck,drivers,fitness,maintenance,reads,reconcile,stuck,templates,xarecovery}
  ./participants/{remote,sqldriver} ./transport/{api/...,client,internal/...}
)
# Each simulation in this package has one goroutine, and the race detector would make it ten times slower.
scheduler=./coordinator/internal/prepare
# The long part runs these tests of large sizes and long outages without the detector, which makes them very
# slow. "make verify" runs them with it.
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
  TestKeysAreKeptForTheRetentionAtAnyRate
  TestNewLeaderFollowsOnlyPlausibleClockJumps TestHorizonAdvancesInAnIdleCluster
  TestWaitingTransactionsAreSmall TestADamagedNodeRefusesOrAnswersCorrectly TestSyncsOfATransaction
  TestFailingDeliveriesAreSetAsideAndDoNotDelayOthers TestOutageLeaksNothingAndDelaysNoOtherParticipant
  TestTheHorizonWaitsForUncheckedCommits TestHorizonWaitsForEveryNameOfAMarkerTable TestARestartedLeaderChecksItsClock
  TestBrokenStreamsAreReopenedWithBackoff TestRollingMigrationToWAL TestFollowerRecoversFromInterruptedSnapshot
  TestCommitsContinueUnderOverload TestSlowParticipantWithCapacityIsNotThrottled TestChangeOfLatencyCausesNoRefusals
  TestHungServiceLeavesPreparedSlotsToOthers TestLimitReturnsWhenAHangEnds TestFloodDoesNotStarveOtherClients
  TestBacklogDrainsAtThePaceOfItsService TestBlocksAtAHungServiceLeavePreparedSlotsToOthers TestBurstThatFitsItsTimeoutCommits
  TestOnlyImpossibleNumbersOfValuesAreRejected TestBatchesKeepUpWithFixedArrivalRates
  TestFilteredListsMatchAPlainScan TestMemoryOfATransaction TestTheRegistryIsBounded TestARareMatchIsFoundWithoutAScan
  TestLateFounderRejectsWipedPeer TestNodesFindEachOtherAtNewAddresses TestAClusterGrowsAgainWithRetainedVolumes TestWipedNodeNeverVotes
)
# These check the test tools rather than the coordinator, or are variants of a test that runs here.
# "make test-race" runs them.
tools=(
  TestInterruptedRunCleansUp TestKilledRunLeavesNothingBehind TestBankStopsAfterEnoughFailovers TestCutLinksCauseUnknownOutcomes
  TestChaosLeavesNothing TestSerializableIsolationAloneHasCycles
  TestAuditDetectsALeftoverPreparedTransaction TestBank TestBankWithFailovers
  TestTutorialScriptCleansUpAfterAnInterruptedStart
)

# pattern NAME... prints a regular expression that matches exactly these tests.
pattern() { local IFS='|'; echo "^($*)$"; }

report() { "$go" run ./scripts/testreport "$@" -json -vet=off -timeout 30m; }
# Results are not cached, because go test cannot see the sources of a binary that a test builds.
run() { report "$go" test "$@" -count=1; }
# These packages take longer to compile than to run, and inlining causes much of that. Failpoints do nothing
# here. TestFailoverHasNoDataRace builds its servers with the same flags, and so shares the objects.
race_flags=(-race '-tags=failpoints,pebblegozstd' '-gcflags=all=-dwarf=false -l' -gcflags=std=-dwarf=false)
race() { CGO_ENABLED=1 run "$@" "${race_flags[@]}" -exec "'$PWD/scripts/race-exec.sh'"; }

# The suites of the harness test other processes, which the race detector would not see. One e2e test
# builds its servers with it.
suites() { run -skip "$(pattern "${tools[@]}")" "$@"; }

quick() {
  local all later packages
  all=$("$go" list ./...) || return
  later=$("$go" list "$harness"/... "${bench[@]}" "$tests"/... "${slow[@]}" "${with_servers[@]}" "${only_with_race[@]}" ./participants/participanttest/databases) || return
  mapfile -t packages < <(grep -vxF "$later" <<<"$all")
  mkdir -p bin
  # Tests of databases and clusters often wait, so more packages run at once than there are cores, and the slowest start first.
  report -allow-skips -postponed "$postponed" "$go" test -short -p 4 -skip "$(pattern "${large[@]}")" \
    ./participants/{postgres,mysql} "$tests/releasedata" ./cmd/{embedded,decree} "${packages[@]}" || return
  # This test kills the leader of three real processes, before a decision and after one.
  run -run "$(pattern TestDemo)" "$harness/demo"
}

large_tests() {
  local packages
  mapfile -t packages < <(git grep -lwF "${large[@]/#/-efunc }" -- '*_test.go' | sed 's|^|./|; s|/[^/]*$||')
  report "$go" test -short -run "$(pattern "${large[@]}")" "${packages[@]}"
}

postponed_tests() {
  local package name packages=() names=()
  while read -r package name; do
    [[ " ${concurrent[*]} $scheduler " == *" $package "* ]] || names+=("$name") packages+=("$package")
  done <"$postponed" || return
  race -p 3 -run "$(pattern "${names[@]}")" "${packages[@]}"
}

long() {
  local status=0 servers machinery defined name
  # A renamed test would make this script slower without any other sign.
  defined=$(git grep -ohE '^func Test[A-Za-z0-9_]+' -- '*_test.go')
  for name in "${large[@]}" "${tools[@]}"; do
    grep -qxF "func $name" <<<"$defined" || echo "test.sh: warning: it lists $name, but there is no such test" >&2
  done
  [ -e "$postponed" ] || quick || status=1

  # The suites mostly wait and the other tests mostly compute, so they run side by side. Only two
  # e2e tests run at once, because each server has its own session, and Linux can share the processor
  # equally between sessions. More servers would starve the other tests.
  {
    run -p 3 "${with_servers[@]}" || status=1
    suites -parallel 2 "$tests/e2e" || status=1
    suites "$tests/manual" || status=1
    exit "$status"
  } &
  servers=$!
  race -p 3 -skip "$(pattern "${large[@]}")" "${concurrent[@]}" || status=1
  # The detector is slow on whole nodes, so it sees only their changes of leader here, and the rest in "make verify".
  race -run 'Leader|Failover' -skip "$(pattern "${large[@]}")" ./coordinator/node || status=1
  postponed_tests || status=1
  run "$scheduler" || status=1
  race -C "$tests/orm/goapp" . || status=1
  mapfile -t machinery < <("$go" list "$harness"/... "${bench[@]}" | grep -v '/demo$')
  suites -p 3 "$harness"/banktest "$tests"/serializable "${machinery[@]}" || status=1
  report "$go" test -short "${slow[@]}" || status=1
  large_tests || status=1
  wait "$servers" || status=1
  return "$status"
}

case ${1-} in
  quick) quick ;;
  long) long ;;
  *) echo 'run make test or make test-long instead of this script' >&2; exit 2 ;;
esac
