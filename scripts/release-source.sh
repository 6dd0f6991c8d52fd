#!/usr/bin/env bash
# Usage: scripts/release-source.sh COMMIT DIRECTORY
#
# Writes the source of a release to a directory, ready to build. The releases require raft-wal
# v0.4.2, which not every module proxy serves. They get this checkout's version instead, together
# with cluster/internal/raftwal, which corrects that version. Nothing else is changed.
set -euo pipefail
[ $# = 2 ] || { echo "Usage: $0 COMMIT DIRECTORY" >&2; exit 2; }
root=$(cd "$(dirname "$0")/.." && pwd)
library=github.com/hashicorp/raft-wal
package=cluster/internal/raftwal

mkdir -p "$2/$package"
git -C "$root" archive "$1" | tar -x -C "$2"
cd "$2"
grep -q "$library v0.4.2" go.mod || exit 0

cp "$root/$package"/{raftwal,index}.go "$package"
go mod edit -require "$library@$(awk -v name=$library '$1 == name {print $2}' "$root/go.mod")"
grep "^$library " "$root/go.sum" >>go.sum
file=$(find cluster -name wal.go)
source=$(<"$file")
gofmt -r 'wal.Open(d, wal.WithMetaStore(m), wal.WithSegmentFiler(segment.NewFiler(d, f)), wal.WithSegmentSize(s), wal.WithLogger(l)) -> wal.Open(d, m, f, s, l)' \
  <<<"${source/"\"$library\""/\"github.com/decree-tx/decree/$package\"}" >"$file"
