#!/usr/bin/env bash
# Tests decree against each supported version of the database servers. It runs the driver's
# tests, including the conformance suite, the tests of the service SDK, and a short
# `decree-lab bank` run.
set -euo pipefail
cd "$(dirname "$0")/.."

usage() {
  cat <<'TXT'
Usage: scripts/databases-matrix.sh [--conformance] [SERVER...]

  --conformance   run the conformance suite only
  --list          list the servers; all of them are tested unless some are named

scripts/database-programs.sh downloads the servers. One that it cannot download is reported
as not tested. The exit code is 1 if a test failed, or 3 if none failed but a server was
not tested.
TXT
}

conformance=
case ${1-} in
  --conformance) conformance=yes; shift ;;
  --list) exec scripts/database-programs.sh --list ;;
  -h | --help) usage; exit ;;
  -*) usage >&2; exit 2 ;;
esac
servers=("$@")
[ $# -gt 0 ] || mapfile -t servers < <(scripts/database-programs.sh --list)

export DECREE_TEST_TIER=${DECREE_TEST_TIER:-ci}
status=0
table=()
# row adds a line to the table that is printed at the end.
row() { table+=("$(printf '%-14s %-8s %-11s %-7s %s' "$@")"); }
row server version tests bank ''

# run COMMAND... runs it on the server, and says in $outcome how it went.
run() {
  outcome=passed
  PATH=$programs:$PATH DECREE_TEST_ENGINE=${server%-*} "$@" && return
  outcome=FAILED status=1
}

trap 'exit 130' INT # and not on to the next server
for server in "${servers[@]}"; do
  start=$SECONDS
  printf '\n=== %s\n' "$server"
  if ! said=$(scripts/database-programs.sh "$server" 2>&1); then
    printf '%s\n' "$said"
    row "$server" '' 'not tested' '' "${said##*database-programs.sh: }"
    ((status)) || status=3
    continue
  fi
  programs=${said##*$'\n'}
  case $server in
    postgresql-*) daemon=postgres packages=(./participants/postgres ./transport/branch/decreepg) ;;
    mariadb-*) daemon=mariadbd packages=(./participants/mysql ./transport/branch/decreesql) ;;
    mysql-*) daemon=mysqld packages=(./participants/mysql ./transport/branch/decreesql) ;;
  esac
  version=$("$programs/$daemon" --version | sed -E 's/.*(Ver|\(PostgreSQL\)) +([0-9.]+).*/\2/')
  if [ -n "$conformance" ]; then
    run scripts/test.sh "${packages[0]}" -run '^TestConformance'
    tests=$outcome bank=
  else
    run scripts/test.sh "${packages[@]}"
    tests=$outcome
    run scripts/bank.sh --for 20s
    bank=$outcome
  fi
  row "$server" "$version" "$tests" "$bank" "$((SECONDS - start))s"
done

printf '\n'
printf '%s\n' "${table[@]}"
exit "$status"
