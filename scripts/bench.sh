#!/usr/bin/env bash
# Usage: scripts/bench.sh [NAME [FLAG...]]
#
# Runs one benchmark, or lists them. The flags go to go test, and take precedence over those below.
# "make bench" builds bin/decree and installs the databases first. See cmd/internal/bench/README.md.
set -euo pipefail
cd "$(dirname "$0")/.."
what=${1:-} extra=("${@:2}") listing=

# benchmark NAME DESCRIPTION PACKAGE FLAG... runs the benchmark if it is the chosen one. PACKAGE is below cmd/internal.
benchmark() {
  listing+=$(printf '\n  %-13s %s' "$1" "$2")
  [[ $1 = "$what" ]] || return 0
  [[ $1 != narayana ]] || PATH=$(scripts/database-programs.sh mysql-8.4):$PATH
  exec "${GO:-go}" test -C "cmd/internal/$3" -vet=off -run '^$' -benchtime 1x -timeout 2h "${@:4}" "${extra[@]}"
}

benchmark release 'the default path against the last release, or another build (eight minutes)' bench -bench Release -rounds 12
benchmark batch 'batched against unbatched transfers (five minutes)' bench -bench Batches
benchmark narayana 'transfers against Narayana on PostgreSQL, MariaDB and MySQL' bench -bench Narayana
benchmark overload 'this version and 0.4.0 under overload (five minutes)' bench -bench Overload -against 0.4.0
benchmark history 'memory, disk, restarts and a new node after 10 million transactions' bench -bench History -benchtime 10000000x
benchmark api "the leader's CPU time for each API" bench -bench LeaderCPU -benchtime 3s
benchmark orm 'an order in each ORM against two plain commits' tests/orm -bench Order -benchtime 5x
benchmark spring 'Spring and JMS applications against Narayana' tests/orm -bench 'Spring/./Two|JMS' -benchtime 9x -warm-up 40000
benchmark messages "a backlog of messages against each broker's client library" tests/messages -bench Drain
benchmark reads 'what ten consistent reads a second cost the writers (one minute)' harness/banktest -bench ConsistentReads -benchtime 14x
benchmark check "what the leader's check for lost commits costs (one minute)" harness/banktest -bench CommitCheck -benchtime 20x
benchmark serializable 'what serializable participants cost (four minutes)' tests/serializable -bench Serializable -benchtime 20x
benchmark drill 'a restore that adopts 100,000 forgotten commits, and then a million' tests/disasters -v -run Drill -drill.commits 100000 -drill.bulk 900000

if [[ -n $what ]]; then
  echo "bench.sh: there is no benchmark '$what'; choose one of these:$listing" >&2
  exit 2
fi
echo "Run one of these on an idle machine with make bench WHAT=NAME [ARGS='FLAG...']:$listing"
