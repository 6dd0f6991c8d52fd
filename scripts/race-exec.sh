#!/usr/bin/env bash
# Runs a test binary for "go test -race -exec", which starts it in the package's directory.
#
# The timers of a testing/synctest bubble share one race context, and the race detector
# crashes if two threads fire them at once (https://go.dev/issue/78156). Packages with such tests
# therefore run on one processor. The detector does not need parallel threads to find a race.
set -euo pipefail

# Package coordinatortest runs every scenario in a bubble.
if grep -qF -e '"testing/synctest"' -e '/coordinatortest"' ./*.go; then
  exec "$@" -test.cpu=1
fi
exec "$@"
