#!/usr/bin/env bash
# Checks what decree is installed by, as far as that goes without an engine for containers:
# go install from a module proxy, the systemd unit, and the .deb in a throwaway system.
# The configuration in each, and compose.yaml, are held by tests of
# cmd/decree.
set -euo pipefail
cd "$(dirname "$0")/.."

# The settings of make build let dependencies come from the build cache.
GOFLAGS=$(scripts/goflags.sh)
export CGO_ENABLED=0 GOFLAGS

work=$(mktemp -d)
trap 'chmod -R u+w "$work"; rm -rf "$work"' EXIT
nfpm=github.com/goreleaser/nfpm/v2/cmd/nfpm@v2.48.0 # GoReleaser's own packager
number=$(sed -n 's/^const Number = "\(.*\)"$/\1/p' cmd/internal/version/version.go)

# go_install publishes the last commit in a proxy of files, and installs from there as
# anybody would. A replace directive would fail it.
go_install() {
  local module=github.com/decree-tx/decree version=v0.0.1-check
  local at=$work/proxy/$module/@v said nested
  mkdir -p "$at"
  echo "$version" >"$at/list"
  printf '{"Version": "%s"}\n' "$version" >"$at/$version.info"
  git show HEAD:go.mod >"$at/$version.mod"
  # A module's archive leaves out every directory that has a go.mod of its own.
  mapfile -t nested < <(git ls-tree -r --name-only HEAD | sed -n 's|^\(.*\)/go\.mod$|:(exclude)\1|p')
  git archive --format=zip --prefix="$module@$version/" -o "$at/$version.zip" HEAD -- . "${nested[@]}"
  (cd "$work" && GOBIN=$work/bin GOFLAGS="$GOFLAGS -modcacherw" GOMODCACHE=$work/mod GONOSUMDB=$module GOWORK=off \
    GOPROXY="file://$work/proxy,file://$(go env GOMODCACHE)/cache/download,$(go env GOPROXY)" \
    go install "$module/cmd/decree@$version")
  said=$("$work/bin/decree" version)
  [[ $said == "decree $number "* ]] || { echo "the binary reports the wrong version: $said"; return 1; }
  echo "$said"
}

# skip REASON reports a check that cannot run on this machine. Under CI that is a failure.
skip() {
  echo "$1"
  [ -z "${CI-}" ]
}

# systemd_unit verifies the unit with a binary in the place that it names.
systemd_unit() {
  if ! scripts/install.sh systemd-analyze systemd; then
    skip 'systemd-analyze is missing, so the unit was not verified'
    return
  fi
  local unit=$work/decree.service said
  sed "s|/usr/bin/decree|$work/bin/decree|" scripts/systemd/decree.service >"$unit"
  said=$(systemd-analyze verify --man=no "$unit" 2>&1) || { echo "$said"; return 1; }
  [ -z "$said" ] || { echo "$said"; return 1; }
  # A score of 10 is that of a unit without any protection.
  systemd-analyze security --offline=true --threshold=15 "$unit" | tail -1
}

# debian_package makes the .deb that a release has, and tries it in a copy of this system
# that is thrown away, under a systemd of its own: scripts/systemd/try.sh.
debian_package() {
  { # GoReleaser's words for it, in nfpm's
    awk '/^nfpms:/ { on = 1; next } /^[a-z]/ { on = 0 } on' .goreleaser.yaml |
      sed -E 's/^ {2}- package_name/    name/; s/^ {4}//; s/^dependencies/depends/; /^(formats|bindir):/d'
    printf '  - {src: %s, dst: /usr/bin/decree}\nversion: %s\narch: %s\n' "$work/bin/decree" "$number" "$(go env GOARCH)"
  } >"$work/nfpm.yaml"
  go run "$nfpm" package -f "$work/nfpm.yaml" -p deb -t "$work/decree.deb"
  if ! { command -v dpkg && [ -x /lib/systemd/systemd ] && unshare --mount true; } >/dev/null 2>&1; then
    skip 'the .deb was not installed: that requires Debian with systemd and permission to mount'
    return
  fi
  unshare --mount scripts/systemd/boot.sh "$work"
}

# Bash ignores set -e in a command that is followed by ||, so the status is read afterwards.
set +e
failed=()
for check in go_install systemd_unit debian_package; do
  printf 'packages: %s\n' "$check"
  (set -e; "$check")
  status=$?
  [ "$status" = 0 ] || failed+=("$check")
done
[ ${#failed[@]} = 0 ] || { printf 'packages failed: %s\n' "${failed[*]}" >&2; exit 1; }
