#!/usr/bin/env bash
# Usage: scripts/release-source.sh VERSION DIRECTORY
#
# Writes the source of a release in scripts/releases.txt to a new directory, ready to build. A release
# that requires raft-wal v0.4.2, which not every module proxy serves, gets this checkout's version
# instead, together with cluster/internal/raftwal, which corrects that version. Nothing else is changed.
set -euo pipefail
fail() { echo "release-source.sh: $*" >&2; exit 2; }
[[ $# = 2 && -n $2 ]] || fail 'give a version, such as 0.3.0, and a new directory'
root=$(cd "$(dirname "$0")/.." && pwd)
library=github.com/hashicorp/raft-wal
package=cluster/internal/raftwal

commit=$(awk -v version="$1" '$1 == version {print $2}' "$root/scripts/releases.txt")
[ -n "$commit" ] || fail "there is no release '$1'; give one of $(cut -d' ' -f1 "$root/scripts/releases.txt" | xargs)"
git -C "$root" cat-file -e "$commit^{commit}" 2>/dev/null || fail "this clone lacks the commit of release $1; if it is shallow, run git fetch --unshallow"
mkdir -p "$2"
[ -z "$(ls -A "$2")" ] || fail "$2 is not empty; give a new directory"
git -C "$root" archive "$commit" | tar -x -C "$2"
cd "$2"
grep -q "$library v0.4.2" go.mod || exit 0

mkdir -p "$package"
cp "$root/$package"/{raftwal,index}.go "$package"
go mod edit -require "$library@$(awk -v name=$library '$1 == name {print $2}' "$root/go.mod")"
grep "^$library " "$root/go.sum" >>go.sum
file=$(find cluster -name wal.go)
source=$(<"$file")
gofmt -r 'wal.Open(d, wal.WithMetaStore(m), wal.WithSegmentFiler(segment.NewFiler(d, f)), wal.WithSegmentSize(s), wal.WithLogger(l)) -> wal.Open(d, m, f, s, l)' \
  <<<"${source/"\"$library\""/\"github.com/decree-tx/decree/$package\"}" >"$file"
