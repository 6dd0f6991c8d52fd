#!/usr/bin/env bash
# Usage: scripts/test.sh [-C MODULE] [PACKAGE...] [FLAG...]
#
# Runs each Go test of a tier once. DECREE_TEST_TIER names the tier, which is quick by default; see the
# package participants/participanttest/tier. The flags are those of go test, and -race applies to all packages.
# Otherwise, the tiers after quick use the race detector for the packages whose tests have the line "//test:race".
set -uo pipefail
cd "$(dirname "$0")/.." || exit 1
go=${GO:-go} module=. patterns=()
if [ "${1-}" = -C ]; then
  module=${2?} && shift 2
fi
while [[ $# -gt 0 && $1 != -* ]]; do
  patterns+=("$1") && shift
done
flags=("$@")

GOFLAGS=$(scripts/goflags.sh) || exit
export GOFLAGS CGO_ENABLED=0 DECREE_TEST_TIER=${DECREE_TEST_TIER:-quick}
# The property tests take the same seed as the other random tests; see the package testseed.
export RAPID_SEED=${DECREE_TEST_SEED:-1}
case $DECREE_TEST_TIER in
  quick) parallel=4 timeout=10m ;;
  ci) parallel=2 timeout=30m ;;
  verify) parallel=2 timeout=1h ;;
  soak | separate) parallel=1 timeout=4h ;;
  *) echo "test.sh: DECREE_TEST_TIER is '$DECREE_TEST_TIER'; set it to quick, ci, verify or soak" >&2 && exit 2 ;;
esac
# The tests kill PostgreSQL but never its machine, so a disk would only make them slower.
if df -Pk /dev/shm 2>/dev/null | awk '{ free = $4 } END { exit free < 4 * 1024 * 1024 }'; then
  export DECREE_TEST_POSTGRES_DIR=${DECREE_TEST_POSTGRES_DIR-/dev/shm}
fi

# has_quick_tests DIRECTORY fails if every test there begins by declaring a later tier. Linking it would be wasted.
has_quick_tests() {
  awk 'first && !/^\ttier\.From\(/ { found = 1 } { first = /^func (Test|Fuzz|Example)/ && !/^func TestMain\(/ } END { exit !found }' "$1"/*_test.go
}

# The packages with the most test code start first, so that no long one runs alone at the end.
directories=$("$go" list -C "$module" -f '{{if or .TestGoFiles .XTestGoFiles}}{{.Dir}}{{end}}' "${patterns[@]:-./...}") || exit
[ -n "$directories" ] || { echo "test.sh: there are no tests in ${patterns[*]}" >&2 && exit 1; }
plain=() racing=()
while read -r _ directory; do
  if [ "$DECREE_TEST_TIER" = quick ] && ! has_quick_tests "$directory"; then
    echo "test.sh: ${directory#"$PWD"/} has only tests of later tiers"
  elif [[ " ${flags[*]} " == *' -race '* ]] || { [ "$DECREE_TEST_TIER" != quick ] && grep -qx '//test:race' "$directory"/*_test.go; }; then
    racing+=("$directory")
  else
    plain+=("$directory")
  fi
done < <(while read -r directory; do echo "$(cat "$directory"/*_test.go | wc -c) $directory"; done <<<"$directories" | sort -rn)

# Results are not cached, because go test cannot see the sources of a binary that a test builds. make lint runs vet.
run() { "$go" run ./scripts/testreport "$go" test -C "$module" -json -vet=off -count=1 -p "$parallel" -timeout "$timeout" "$@" "${flags[@]}"; }

# Inlining would make these packages take much longer to compile. Failpoints do nothing here, but
# TestFailoverHasNoDataRace builds its servers with the same flags, and so shares the objects.
race() {
  CGO_ENABLED=1 run -race -tags=failpoints,pebblegozstd '-gcflags=all=-dwarf=false -l' -gcflags=std=-dwarf=false \
    -exec "'$PWD/scripts/race-exec.sh'" "$@"
}

[ $((${#plain[@]} + ${#racing[@]})) -gt 0 ] || { echo 'test.sh: no test ran; set DECREE_TEST_TIER=ci' >&2 && exit 1; }
status=0
[ ${#racing[@]} = 0 ] || race "${racing[@]}" &
[ ${#plain[@]} = 0 ] || run "${plain[@]}" || status=1
wait $! || status=1
exit "$status"
