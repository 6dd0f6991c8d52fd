#!/usr/bin/env bash
# Prints the GOFLAGS of make and the scripts. None of them changes the code in a release binary.
set -euo pipefail

flags=(
  # Without paths in the objects, every checkout and every release shares the build cache.
  -trimpath
  # The linker drops the debug information from our binaries and from tests anyway.
  -gcflags=all=-dwarf=false
  # The compiler and linker collect garbage only when they reach 1 GiB. Exported variables would also reach the tests.
  "'-toolexec=env GOGC=off GOMEMLIMIT=1GiB'"
  # With cgo, which the race detector needs, Pebble would compile the C library of zstd. decree does not use zstd.
  -tags=pebblegozstd
)
# The user's own flags come last, so that they take precedence.
own=$("${GO:-go}" env GOFLAGS)
[[ $own == "${flags[*]}"* ]] || own="${flags[*]} $own"
echo "$own"
