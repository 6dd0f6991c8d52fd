#!/usr/bin/env bash
# Builds the binaries if they are missing and runs `decree-lab demo`, which moves money between
# two banks, kills the leader and audits the result.
set -euo pipefail
top=$(cd "$(dirname "$0")/.." && pwd)
bin=${DECREE_BIN:-$top/bin/decree} lab=$top/bin/decree-lab
[[ -x $bin && -x $lab ]] || make -C "$top" --no-print-directory lab
exec "$lab" demo --binary "$bin" "$@"
