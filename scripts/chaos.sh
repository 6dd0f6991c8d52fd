#!/usr/bin/env bash
# Injects faults into real processes at every step of the protocol, and audits the result.
# See `scripts/chaos.sh --help`. This script installs the tools that the
# faults need, and builds decree-lab and a decree with failpoints, which release builds do not have.
set -euo pipefail
top=$(cd "$(dirname "$0")/.." && pwd)

# A fault is skipped if the machine lacks what it needs, and the matrix says why. Under CI a missing
# tool is a failure, and only a user other than root may skip faults.
"$top/scripts/install.sh" strace strace || [ -z "${CI-}" ]
"$top/scripts/install.sh" mkfs.ext4 e2fsprogs || [ -z "${CI-}" ]
if [ -n "${CI-}" ] && [ "$(id -u)" = 0 ]; then
  set -- --require "$@"
fi

build() { (cd "$top" && CGO_ENABLED=0 GOFLAGS=$(scripts/goflags.sh) "${GO:-go}" build -ldflags=-s "$@"); }
build -tags failpoints -o bin/decree-failpoints ./cmd/decree
build -o bin/decree-lab ./cmd/decree-lab
exec "$top/bin/decree-lab" chaos "$@"
