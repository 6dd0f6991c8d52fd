#!/usr/bin/env bash
# Installs the database programs, builds the binaries if they are missing and runs `decree-lab bank`
# with the given arguments. That command moves money between real databases and audits
# every balance.
set -euo pipefail
top=$(cd "$(dirname "$0")/.." && pwd)
"$top/scripts/test-databases.sh"
bin=${DECREE_BIN:-$top/bin/decree} lab=$top/bin/decree-lab
[[ -x $bin && -x $lab ]] || make -C "$top" --no-print-directory lab
exec "$lab" bank --binary "$bin" "$@"
