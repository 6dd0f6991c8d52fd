#!/usr/bin/env bash
# Runs the checks that take too long for .ci/run. Run both before a release. It records each result for
# the current source, and skips the steps that have passed unless they are named. See --help.
#
# A change to the docs keeps the records. .ci/run checks the docs and runs their examples.
set -uo pipefail
cd "$(dirname "$0")/.." || exit 1
# shellcheck source=scripts/steps.sh
. scripts/steps.sh

# As in CI, a missing tool or a skipped test that is not in .ci/skips.txt is a failure.
export CI=true DECREE_TEST_FULL=1
# CI repeats the same random cases, so new ones are tried here.
export DECREE_TEST_SEED=${DECREE_TEST_SEED:-$((RANDOM * 32768 + RANDOM + 2))}
export RAPID_SEED=$DECREE_TEST_SEED
# A record stands for a whole step, so the Makefile's variables that select a part of one do not apply.
unset MAKEFLAGS DBA DRILL FAILOVERS KUBERNETES LOADS ORM PAGE RELEASE ROUNDS SEED SERVER WORLDS

step check-generated 'the generated code matches the .proto files'
step packages 'go install, and the Debian package under systemd'
step kubernetes 'the Helm chart through upgrades, lost volumes, scaling and a restore, under load'
step test-race 'all tests, most with the race detector' env -u DECREE_TEST_FULL make test-race
step test-race-slow 'the simulations and storage tests, with the race detector'
step whole 'the full enumerations, such as every crash point and every corrupted byte'
step page-test 'all tests of the web UI, in Chromium'
step orm-test 'the libraries with real ORMs, and 2,000 orders through 20 failovers' make orm-test TIMEOUT=2h
step orm-oldest 'the same libraries with the oldest ORMs that they support' env -u DECREE_TEST_FULL make orm-test ORM=-oldest TIMEOUT=1h
step messages '20,000 ordered messages to each broker, while it and the leader are killed, and three Kafka brokers'
step failovers '250,000 failovers of the pure protocol' make failovers FAILOVERS=250000
step sim '50,000 failovers of simulated clusters'
step sim-disasters '2,000 drawn disasters of simulated clusters'
step disasters '20 drawn disasters of real nodes and databases' make disasters ROUNDS=5
step model 'every state of the Spin model'
step mutants 'the tests catch every mutant' make mutants MUTANTS='-j 2'
step chaos 'rolled-back and lost disks, and every fault at every protocol step, with both log stores, until 500 leaders have failed' make chaos CHAOS="--seed $DECREE_TEST_SEED"
step chaos-tls 'three parts of the fault matrix with raft-wal on every node, over TLS' scripts/chaos.sh --parts 3 --log-store wal --tls --seed "$DECREE_TEST_SEED"
step drill 'a restore adopts 100,000 forgotten commits, and then 1,000,000, and no key pays twice'
step loads 'admission, batches and row hints against a rerun, each on 2,000 new loads, and ten fixed loads on PostgreSQL'
step release-bench 'the speed of the default path beside that of the last release; read its figures, because a missed goal is no failure'
step bank-batches 'batched transfers on a hot account match their replay after 50 failovers and 25 database crashes'
step dba 'random promotions, moves, upgrades, restores and clones of PostgreSQL, MariaDB and MySQL, under load'
step patroni 'switchovers, failovers and stray promotions under Patroni, under load'
step serializable 'no dependency cycle in 20,000 transactions over three databases, while nodes and databases fail'
step differential 'decree allows no result that PostgreSQL, MariaDB or MySQL alone forbids, in 15,000 generated races, and batches change no result'
step nats-versions 'the NATS driver on every tested server version, with loss of quorum'
step databases-matrix 'the drivers and the bank on every supported database version'

resume_steps verify "$DECREE_TEST_SEED" "$@"
