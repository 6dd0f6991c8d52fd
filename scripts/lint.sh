#!/usr/bin/env bash
# Runs every lint check, all of them, and fails if any found something.
# The Go tools are pinned in scripts/lint, a separate module that keeps their dependencies out of ours.
set -uo pipefail
cd "$(dirname "$0")/.." || exit 1

failed=() skipped=()
# check NAME COMMAND... runs one check and remembers that it failed.
check() {
  local name=$1
  shift
  printf 'lint: %s\n' "$name"
  "$@" || failed+=("$name")
}

# formatted prints the files that gofmt would change; there must be none.
formatted() {
  local files
  files=$(gofmt -l cmd fsm cluster coordinator transport participants scripts) || return
  [ -z "$files" ] || { printf 'gofmt would change:\n%s\n' "$files"; return 1; }
}

# pinned DIRECTORY TOOL ARGUMENT... runs a tool of scripts/lint in a directory.
pinned() {
  local path
  local -x GOGC=400 GOMEMLIMIT=3GiB # staticcheck would spend much of its time collecting garbage.
  path=$(go tool -C scripts/lint -n "$2") && (cd "$1" && "$path" "${@:3}")
}

# tidy MODULE fails when go.mod or go.sum is not what the imports ask for. The difference
# itself is long and says little.
tidy() { go mod tidy -C "$1" -diff >/dev/null || { echo "go.mod or go.sum is not tidy: run go mod tidy -C $1"; return 1; }; }

# with PROGRAM ARGUMENT... runs a linter from the Debian package of the same name. If it cannot be
# installed, the check fails under CI and is reported as skipped elsewhere.
with() {
  if scripts/install.sh "$1" "$1"; then
    "$@"
  else
    skipped+=("$1")
    [ -z "${CI-}" ]
  fi
}

python_programs() {
  local files file
  mapfile -t files < <(git ls-files '*.py' ':!transport/sdk')
  [ ${#files[@]} -gt 0 ] || { echo 'git lists no Python programs'; return 1; }
  for file in "${files[@]}"; do with mypy --strict --no-error-summary "$file" || return; done
  with pyflakes3 "${files[@]}"
}

# copy_libraries copies their files into $copy, without those that git ignores or that were deleted.
copy_libraries() {
  git ls-files -z --cached --others --exclude-standard transport/sdk | while IFS= read -rd '' file; do
    [ ! -e "$file" ] || printf '%s\0' "$file"
  done | xargs -0 cp --parents -t "$copy"
}

# in_library LANGUAGE COMMAND runs a shell command in a copy of that language's library, with
# the programs of scripts/orm-programs.sh. Missing programs are handled as in "with".
in_library() {
  local bin
  if bin=$(scripts/orm-programs.sh "$1"); then
    (cd "$copy/transport/sdk/$1" && PATH=$bin:$root/scripts:$PATH bash -ec "$2")
  else
    skipped+=("the linters of the $1 library")
    [ -z "${CI-}" ]
  fi
}

# No linter here reads golangci-lint's directives, so they would only look like reviewed exceptions.
no_directives() { ! git grep -n '// *nolint' -- '*.go'; }

hosted_steps() {
  diff <(awk '/^(background_)?step / { print $2 }' .ci/run | sort) <(sed -n 's/^ *steps: //p' .github/workflows/ci.yml | xargs -n 1 | sort)
}

check gofmt formatted
check 'no nolint directives' no_directives
# This tag changes a package that most others import, so only the packages with tagged files are checked twice.
mapfile -t tagged < <(git grep -l '^//go:build failpoints' -- '*.go' | sed 's|^|./|; s|/[^/]*$||')
check 'go vet with failpoints' go vet -tags failpoints "${tagged[@]}"
for module in . cmd/internal/tests/webui cmd/internal/tests/orm/goapp; do
  check "go vet in $module" go vet -C "$module" ./...
  check "staticcheck in $module" pinned "$module" staticcheck ./...
  check "go mod tidy in $module" tidy "$module"
done
check 'shell scripts' with shellcheck .ci/run scripts/*.sh scripts/kubernetes/*.sh participants/participanttest/databases/guard.sh transport/examples/*.sh
check 'GitHub workflows' pinned . actionlint .github/workflows/*.yml
check 'the hosted workflow runs every step' hosted_steps
check 'Python programs' python_programs
check 'no import cycles in the libraries' scripts/import-cycles.py transport/sdk/python/src/decree transport/sdk/node/src
# These linters create and replace directories, which would disturb the tests that walk the checkout meanwhile.
root=$PWD copy=$(mktemp -d) || exit 1
trap 'rm -rf "$copy"' EXIT
check 'copy the libraries' copy_libraries
check 'Python library' in_library python 'ruff check --quiet; ruff format --check --quiet; mypy --no-error-summary'
check 'Node library' in_library node 'npm_config_audit=false npm-ci.sh >/dev/null; npm run --silent lint; npm run --silent typecheck'
check 'Node tutorial' in_library node 'npm run --silent build; cd tutorial; npm install --silent --no-audit --no-fund; npm run --silent typecheck'
check 'Java library' in_library java 'JDK_JAVA_OPTIONS=-XX:TieredStopAtLevel=1 mvn --batch-mode --quiet --non-recursive checkstyle:check'

[ ${#failed[@]} = 0 ] || { printf 'lint failed: %s\n' "${failed[*]}" >&2; exit 1; }
echo "lint: clean${skipped[*]:+, but these linters are missing and did not run: ${skipped[*]}}"
