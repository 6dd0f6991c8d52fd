#!/usr/bin/env bash
# Provides the programs that the Python and Node libraries are tested and linted with. They are
# unpacked into the user's cache directory, and nothing is installed on the system.
set -euo pipefail

# The Python environment comes from conda-forge, because Debian 12 has neither SQLAlchemy 2 nor ruff.
python_packages=(python=3.12 pip setuptools psycopg=3.3 sqlalchemy=2.1 django=6.0 mysqlclient=2.2 psycopg2=2.9 alembic=1 ruff=0.16 mypy=1.20)
# The system's Node is used if it is at least this version and has npm.
node_version=20

usage() {
  cat <<'TXT'
Usage: scripts/orm-programs.sh python | node

Prints a directory for PATH:

  python   has python (with pip, psycopg, psycopg2, SQLAlchemy, Alembic and Django), ruff and mypy
  node     has node and npm

  PATH=$(scripts/orm-programs.sh python):$PATH ruff check transport/sdk/python

Both come from conda-forge, which requires micromamba, unless the system's Node is recent enough.
They are unpacked once, into $XDG_CACHE_HOME/decree-orm or ~/.cache/decree-orm.
TXT
}

fail() { printf 'orm-programs.sh: %s\n' "$*" >&2; exit 1; }

# environment NAME PACKAGE... creates an environment unless it exists, and prints its bin directory.
# The directory's name depends on the packages, so a change to the list creates a new environment.
environment() {
  local name=$1 cache=${XDG_CACHE_HOME:-$HOME/.cache}/decree-orm at log
  shift
  at=$cache/$name-$(cksum <<<"$*" | cut -d ' ' -f 1)
  mkdir -p "$cache"
  exec 9>"$cache/$name.lock"
  flock 9 # Another run may be creating it.
  if [ ! -e "$at/complete" ]; then
    command -v micromamba >/dev/null ||
      fail "the $name environment comes from conda-forge, but micromamba is not on the PATH. Install micromamba as its documentation describes, and try again."
    echo "installing $*" >&2
    rm -rf "$at" "$at.downloads"
    # Without --no-pyc, compiling every module takes longer than the download.
    log=$(CONDA_PKGS_DIRS=$at.downloads micromamba create -y --no-pyc -p "$at" --override-channels -c conda-forge "$@" 2>&1 </dev/null) ||
      { printf '%s\n' "$log" >&2; fail "cannot install $* from conda-forge"; }
    rm -rf "$at.downloads"
    touch "$at/complete"
  fi
  echo "$at/bin"
}

system_node_is_usable() {
  command -v node >/dev/null && [ -x "$(dirname "$(command -v node)")/npm" ] &&
    [ "$(node -p 'parseInt(process.versions.node)')" -ge "$node_version" ]
}

case ${1-} in
  python) environment python "${python_packages[@]}" ;;
  node) if system_node_is_usable; then dirname "$(command -v node)"; else environment node "nodejs=$node_version"; fi ;;
  -h | --help) usage ;;
  *) usage >&2; exit 2 ;;
esac
