#!/usr/bin/env bash
# Provides the programs that the Python, Node and Java libraries are tested and linted with. They are
# unpacked into the user's cache directory, and nothing is installed on the system.
set -euo pipefail

# The newest and the oldest Python that the manual claims.
newest_python=3.14
oldest_python=3.10
# The newest and the oldest Node that the manual claims. The system's Node is used if it is that version and has npm.
newest_node=26
oldest_node=20

usage() {
  cat <<'TXT'
Usage: scripts/orm-programs.sh python | python-oldest | node | node-oldest | java

Prints a directory for PATH:

  python   has python with the drivers and ORMs from PyPI, Redis, ruff and mypy; python-oldest has
           the oldest versions that the library supports, and no linters
  node     has node and npm; node-oldest has the oldest version that the library supports
  java     has mvn, which finds a JDK in that directory or on the system

  PATH=$(scripts/orm-programs.sh python):$PATH ruff check transport/sdk/python

They come from conda-forge, which requires micromamba, unless the system has that version of Node,
or has Maven and JDK 17.
They are unpacked once, into $XDG_CACHE_HOME/decree-orm or ~/.cache/decree-orm.
TXT
}

fail() { printf 'orm-programs.sh: %s\n' "$*" >&2; exit 1; }

# environment NAME PACKAGE... creates an environment unless it exists, and prints its bin directory.
# It also installs the packages from PyPI that the file $requirements lists, if that is set.
# The directory's name depends on the packages, so a change to a list creates a new environment.
environment() {
  local name=$1 cache=${XDG_CACHE_HOME:-$HOME/.cache}/decree-orm at log
  shift
  at=$cache/$name-$(cksum <<<"$*${requirements:+$(cat "$requirements")}" | cut -d ' ' -f 1)
  mkdir -p "$cache"
  exec 9>"$cache/$name.lock"
  flock 9 # Another run may be creating it.
  if [ ! -e "$at/complete" ]; then
    command -v micromamba >/dev/null ||
      fail "the $name environment comes from conda-forge, but micromamba is not on the PATH. Install micromamba as its documentation describes, and try again."
    echo "installing $*" >&2
    rm -rf "$at"
    # Without --no-pyc, compiling every module takes longer than the download.
    log=$(micromamba create -y --no-pyc -p "$at" --override-channels -c conda-forge "$@" 2>&1 </dev/null) ||
      { printf '%s\n' "$log" >&2; fail "cannot install $* from conda-forge"; }
    if [ -n "$requirements" ]; then
      log=$("$at/bin/python" -m pip install --no-compile -r "$requirements" 2>&1 </dev/null) ||
        { printf '%s\n' "$log" >&2; fail "cannot install the packages in $requirements from PyPI"; }
    fi
    touch "$at/complete"
  fi
  echo "$at/bin"
}

# node_directory VERSION prints the directory of a major version of Node.
node_directory() {
  if command -v node >/dev/null && [ -x "$(dirname "$(command -v node)")/npm" ] &&
    [ "$(node -p 'parseInt(process.versions.node)')" -eq "$1" ]; then
    dirname "$(command -v node)"
  else
    environment node "nodejs=$1"
  fi
}

java_directory() {
  if command -v mvn >/dev/null && [[ $(javac -version 2>&1) == 'javac 17'* ]]; then
    dirname "$(command -v mvn)"
  else
    environment java openjdk=17 maven
  fi
}

# python_directory VERSION newest|oldest prints the directory of a Python that has those requirements.
python_directory() {
  requirements=$(dirname "$0")/../transport/sdk/python/tests/requirements-$2.txt
  environment python "python=$1" pip setuptools redis-server mysqlclient=2.2 # PyPI has no Linux wheel of mysqlclient.
}

requirements=
case ${1-} in
  python) python_directory "$newest_python" newest ;;
  python-oldest) python_directory "$oldest_python" oldest ;;
  node) node_directory "$newest_node" ;;
  node-oldest) node_directory "$oldest_node" ;;
  java) java_directory ;;
  -h | --help) usage ;;
  *) usage >&2; exit 2 ;;
esac
