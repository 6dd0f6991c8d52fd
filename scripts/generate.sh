#!/usr/bin/env bash
# Regenerates the protobuf code and the OpenAPI document beside the .proto files. The
# plugins are the tool lines of go.mod and scripts/openapi; buf has a module of its own,
# so that its dependencies stay out of ours.
set -euo pipefail
cd "$(dirname "$0")/.."

bin=$(mktemp -d)
trap 'rm -rf "$bin"' EXIT
(cd scripts/buf && go build -o "$bin/buf" github.com/bufbuild/buf/cmd/buf)

# generate NAME DIR lints the .proto files in DIR and generates their code, with the buf
# configuration NAME.
generate() {
  local conf=$PWD/scripts/buf/$1
  (cd "$2" && "$bin/buf" lint --config "$conf.yaml" &&
    "$bin/buf" generate --config "$conf.yaml" --template "$conf.gen.yaml")
}
generate api transport/api
generate fsm fsm
