#!/usr/bin/env bash
# Usage: scripts/release-source.sh COMMIT DIRECTORY
#
# Writes the source of a release to a new directory, ready to build. The releases require raft-wal
# v0.4.2, which not every module proxy serves. They get this checkout's version instead, together
# with cluster/internal/raftwal, which corrects that version. Nothing else is changed.
set -euo pipefail
fail() { echo "release-source.sh: $*" >&2; exit 2; }
[[ $# = 2 && -n $2 ]] || fail 'give a commit and a new directory'
root=$(cd "$(dirname "$0")/.." && pwd)
library=github.com/hashicorp/raft-wal
package=cluster/internal/raftwal

git -C "$root" cat-file -e "$1^{commit}" 2>/dev/null || fail "this clone has no commit $1; if it is shallow, run git fetch --unshallow"
mkdir -p "$2"
[ -z "$(ls -A "$2")" ] || fail "$2 is not empty; give a new directory"
git -C "$root" archive "$1" | tar -x -C "$2"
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
