#!/usr/bin/env bash
# Prints where axe-core is, which checks that everybody can use the page. One version of it is
# taken from the npm registry, once, into the user's cache directory.
set -euo pipefail

version=4.14.2
sum=3cec8388c51c06562f28bc5b753dfb91e4eb1e65cfca92f999d49b237b5e2f50f48550f85b2464cffa9267cc604bec671dfd745b671dd52b3a5733165fb71558

fail() { printf 'axe.sh: %s\n' "$*" >&2; exit 1; }

at=${XDG_CACHE_HOME:-$HOME/.cache}/decree-axe/$version
if [ ! -f "$at/axe.min.js" ]; then
  "$(dirname "$0")/install.sh" npm npm || fail 'npm is required to download axe-core'
  mkdir -p "$at"
  work=$(mktemp -d "$at/work.XXXXXX")
  trap 'rm -rf "$work"' EXIT
  (cd "$work" && npm pack --silent "axe-core@$version" >/dev/null) || fail "cannot download axe-core $version"
  echo "$sum  $work/axe-core-$version.tgz" | sha512sum --check --quiet >&2 || fail 'the checksum of the axe-core download does not match'
  tar -xzf "$work/axe-core-$version.tgz" -C "$work" package/axe.min.js
  mv "$work/package/axe.min.js" "$at/axe.min.js"
fi
echo "$at/axe.min.js"
