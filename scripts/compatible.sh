#!/usr/bin/env bash
# Fails if a Go program that was written for a release in scripts/releases.txt may no longer
# compile. apidiff compares the exported API of the packages for users with the newest release, which
# was itself compatible with the earlier ones. With DECREE_TEST_FULL=1 it builds and compares them all.
set -euo pipefail
cd "$(dirname "$0")/.."

mapfile -t releases < <(cut -d' ' -f1 scripts/releases.txt)
module=github.com/decree-tx/decree
# Each with all packages below it. The client returns messages of the API.
held=(participants transport/client transport/branch transport/api cmd/embedded)

# Differences that are accepted, as extended regular expressions of apidiff's whole lines.
accepted=(
  # These packages are decree's own: no guide, example or package for users refers to them.
  '- (\./|package .*/)participants/(marker|statements|participanttest/databases)[.:].*'
  '- (\./|package .*/)transport/api/decree/(submitmany|participant/callmany)[.:].*'
  # One type with the methods of all three took their place. Only a type switch over two of
  # them does not compile.
  '- \./participants/(mysql|postgres|sim)\..*: changed from Duration to .*/participants/input\.Duration'
  # Fields is a map[string]string that also reads JSON numbers and booleans, so the two are assignable
  # in both directions. Only a pointer to the field does not compile.
  '- \./participants/service\.Request\.Expect: changed from map\[string\]string to Fields'
)

[ ${#releases[@]} -gt 0 ] || { echo 'compatible: scripts/releases.txt lists no release' >&2; exit 1; }
[ "${DECREE_TEST_FULL-}" = 1 ] || releases=("${releases[-1]}")

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

for release in "${releases[@]}"; do
  scripts/release-source.sh "$release" "$work/$release"
done

# Without paths in them, the release's packages come from Go's build cache, whatever the
# directory is called.
GOFLAGS=$(scripts/goflags.sh)
export GOFLAGS
go build -C scripts/lint -o "$work/apidiff" golang.org/x/exp/cmd/apidiff

for packages in "${held[@]}"; do
  "$work/apidiff" -m -w "$work/${packages//\//-}.api" "$module/$packages"
done

status=0
for release in "${releases[@]}"; do
  for packages in "${held[@]}"; do
    [ -d "$work/$release/$packages" ] || continue # It was added after this release.
    (cd "$work/$release" && "$work/apidiff" -m -w "$work/released.api" "$module/$packages")
    "$work/apidiff" -m -incompatible "$work/released.api" "$work/${packages//\//-}.api"
  done >"$work/differences"

  # grep exits with 1 if no line is left, and with a higher status if it failed.
  broken=$(grep -vxE -e "$(printf '%s\n' "${accepted[@]}")" "$work/differences" || [ $? = 1 ])
  if [ -z "$broken" ]; then
    echo "compatible: the Go API is compatible with $release"
    continue
  fi
  printf '%s\n' "$broken"
  echo "compatible: programs written for $release may not compile. Restore what they use," \
    "or accept the difference in scripts/compatible.sh with a reason." >&2
  status=1
done
exit "$status"
