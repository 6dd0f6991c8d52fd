#!/usr/bin/env bash
# Does what "npm ci" does in a temporary copy of a project, but unpacks each set of packages only once.
# Later runs get hard links to the files in the user's cache directory, so do not edit those files.
set -euo pipefail
shopt -s nullglob

cache=${XDG_CACHE_HOME:-$HOME/.cache}/decree-orm
at=$cache/node_modules-$({ node --version; cat package.json package-lock.json ./*/package.json; } | cksum | cut -d ' ' -f 1)
mkdir -p "$cache"
exec 9>"$at.lock"
flock 9 # Another run may be creating it.

if [ ! -d "$at" ]; then
  npm ci
  rm -rf "$at.new"
  mkdir "$at.new"
  cp -a --parents node_modules ./*/node_modules "$at.new" # Workspaces have their own.
  mv "$at.new" "$at"
  exit
fi

# Hard links cannot cross file systems.
cp -al "$at"/* . 2>/dev/null || cp -a --remove-destination "$at"/* .
# npm and Prisma overwrite their hidden files in place, so those must be copies.
project=$PWD
cd "$at"
cp -a --parents --remove-destination node_modules/.[!.]* ./*/node_modules/.[!.]* "$project"
