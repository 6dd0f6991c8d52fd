#!/usr/bin/env bash
# Fails if a Go program that was written for the last release in scripts/releases.txt may no longer
# compile. apidiff compares the packages that docs/operate/upgrading.md names as stable.
set -euo pipefail
cd "$(dirname "$0")/.."

release=$(tail -n 1 scripts/releases.txt | cut -d' ' -f1)
module=github.com/decree-tx/decree
stable=(
  cmd/embedded transport/client transport/branch{,/decreegorm,/decreepg,/decreesql}
  transport/api/decree{,/participant}/v1 participants/participanttest participants
)
# Of the package participants, only the interface that participanttest tests and its arguments are stable.
stable_in_participants='^- (\(\*?)?(Participant|Branch|Vote)\b'

# The breaks that CHANGELOG.md lists since that release, as extended regular expressions of whole lines.
accepted=(
  'transport/api/decree/v1 - (\(\*RecoverBranchesResponse\)\.Get|RecoverBranchesResponse\.)TakesLocations: removed'
)

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
scripts/release-source.sh "$release" "$work/release"

# Without paths in them, the release's packages come from Go's build cache, whatever the
# directory is called.
GOFLAGS=$(scripts/goflags.sh)
export GOFLAGS
go build -C scripts/lint -o "$work/apidiff" golang.org/x/exp/cmd/apidiff

for package in "${stable[@]}"; do
  [ -d "$work/release/$package" ] || continue # It was added after that release.
  (cd "$work/release" && "$work/apidiff" -w "$work/released.api" "$module/$package")
  [ "$package" = participants ] && only=$stable_in_participants || only=.
  "$work/apidiff" -incompatible "$work/released.api" "$module/$package" | sed -nE "/$only/s|^|$package |p"
done >"$work/differences"

# grep exits with 1 if no line is left, and with a higher status if it failed.
broken=$(grep -vxE -e "$(printf '%s\n' "${accepted[@]}")" "$work/differences" || [ $? = 1 ])
if [ -n "$broken" ]; then
  printf '%s\n' "$broken"
  echo "compatible: programs written for $release may not compile. Restore what they use, or, if the break" \
    "gains users something, add its step to CHANGELOG.md and accept it in scripts/compatible.sh." >&2
  exit 1
fi
echo "compatible: the Go API is compatible with $release"
