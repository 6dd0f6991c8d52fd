#!/usr/bin/env bash
# Runs the checks for a release, on a new seed. It records each result for the step's current inputs, and skips
# the steps that have passed unless they are named; see --help. A change to the docs keeps the records, because
# .ci/run checks the docs and runs their examples.
#
# With --soak ROUNDS [STEP...], it runs the random steps at full volume, with a new seed in each round, and records nothing.
set -uo pipefail
cd "$(dirname "$0")/.." || exit 1
# shellcheck source=scripts/steps.sh
. scripts/steps.sh

# As in CI, a missing tool or a skipped test that is not in .ci/skips.txt is a failure.
export CI=true DECREE_TEST_TIER=verify
# CI repeats the same random cases, so new ones are tried here.
export DECREE_TEST_SEED=${DECREE_TEST_SEED:-$((RANDOM * 32768 + RANDOM + 2))}
# The scripts that run go themselves then share make's build cache.
GOFLAGS=$(scripts/goflags.sh) && export GOFLAGS CGO_ENABLED=0
# A record stands for a whole step, so make's variables must not select a part of one.
unset MAKEFLAGS
# The steps that repeat the tests under other conditions run an earlier tier.
repeated=quick chaos='--parts 1' bank=20 fuzz=5s
if [ "${1-}" = --soak ]; then
  DECREE_TEST_TIER=soak repeated=ci chaos='--failovers 500' bank=200 fuzz=30s
fi

step storage 'the state machine, Raft and both log stores, with every crash point and corrupted byte' \
  make test ARGS='./fsm/... ./cluster/...'
step coordinator 'the simulators of failovers, disasters and loads' make test ARGS=./coordinator/...
step participants 'the drivers, and generated races against the databases alone' make test ARGS=./participants/...
step transport 'the APIs and the Go libraries' make test ARGS='./transport/... ./scripts/...'
step product 'real processes: commands, upgrades, disasters, DBA operations, messages and every ORM' make test ARGS=./cmd/...
step web-ui 'the web UI, in Chromium' sh -c 'scripts/chromium.sh && scripts/test.sh -C cmd/internal/tests/webui'
step race 'every package with the race detector' env DECREE_TEST_TIER=$repeated make test ARGS=-race
step chaos 'faults at every step of the protocol, and again with raft-wal over TLS' \
  sh -c "scripts/chaos.sh $chaos --seed \$DECREE_TEST_SEED && scripts/chaos.sh --slice 4 --parts 1 --log-store wal --tls --seed \$DECREE_TEST_SEED"
step bank 'transfers between real databases, while nodes, databases, services and links fail' \
  sh -c "make lab && scripts/bank.sh --faults all --failovers $bank --workers 16 --pace 10ms --seed \$DECREE_TEST_SEED"
step databases 'the drivers and the bank on every supported version' sh -c "make lab && DECREE_TEST_TIER=$repeated scripts/databases-matrix.sh"
step mysql 'DBA operations and upgrades in place on MySQL, where the other steps use MariaDB' \
  scripts/with-programs.sh mysql-8.4 env DECREE_TEST_ENGINE=mysql make test ARGS='./cmd/internal/harness/banktest ./cmd/internal/tests/e2e -run "RandomDBA/MySQL|InPlace/MySQL"'
step mariadb 'upgrades in place on the newest MariaDB' \
  scripts/with-programs.sh mariadb-11.8 make test ARGS='./cmd/internal/tests/e2e -run InPlace/MariaDB'
step fuzz 'the parsers and codecs' env FUZZTIME=$fuzz scripts/fuzz.sh

if [ "$DECREE_TEST_TIER" = soak ]; then
  [[ ${2-} =~ ^[1-9][0-9]*$ ]] || { echo "soak: the number of rounds is '${2-}'; it must be a positive integer" >&2 && exit 2; }
  for ((round = 1; round <= $2; round++)); do
    echo "soak: round $round of $2; to repeat its random cases, set DECREE_TEST_SEED=$DECREE_TEST_SEED" >&2
    (run_steps soak 0 "${@:3}") || exit
    DECREE_TEST_SEED=$((RANDOM * 32768 + RANDOM + 2))
  done
  exit
fi

step_on 'coordinator/model scripts/model.sh' \
  model 'every state of the Spin model' scripts/model.sh --full
step_on 'scripts/mutants fsm cluster coordinator participants transport/branch' \
  mutants 'the tests catch every mutant' go run -C scripts/mutants . -j 2
step_on 'coordinator/internal/prepare participants/postgres' \
  replay "the scheduler's model agrees with PostgreSQL on ten loads" \
  sh -c 'make databases && go test -vet=off -timeout 30m -run - -bench Replay -benchtime 1x ./coordinator/internal/prepare'
step_on 'scripts/packages.sh scripts/systemd .goreleaser.yaml go.mod cmd/internal/config' \
  packages 'go install, and the Debian package under systemd' scripts/packages.sh
step_on 'scripts/kubernetes scripts/releases.txt cmd/internal/tests/kubernetes cmd/internal/commands/rollout cmd/internal/daemon cluster' \
  kubernetes 'the Helm chart through upgrades, lost volumes, scaling and a restore, under load' scripts/kubernetes/test.sh
step_on 'participants/postgres participants/participanttest/databases cmd/internal/harness/banktest' \
  patroni 'switchovers, failovers and stray promotions under Patroni, under load' \
  scripts/with-programs.sh patroni-4.1 env DECREE_TEST_TIER=separate make test ARGS='./cmd/internal/harness/banktest -run Patroni'
# shellcheck disable=SC2016 # The step's own shell expands the variable.
step_on 'participants/message participants/participanttest/brokers scripts/database-programs.sh go.mod' \
  nats 'the NATS driver on the oldest and the newest server' \
  sh -ec 'for server in nats-2.10 nats-newest; do scripts/with-programs.sh $server scripts/test.sh ./participants/message -run NATS; done'
step_on 'transport/sdk transport/branch cmd/internal/tests/orm' \
  orm-oldest 'the libraries with the oldest ORMs that they support' make test ARGS='./cmd/internal/tests/orm -oldest'

resume_steps verify "$DECREE_TEST_SEED" "$@"
