version: v2
plugins:
  - local: [go, tool, protoc-gen-go]
    out: .
    opt: paths=source_relative
  - local: [go, tool, protoc-gen-go-grpc]
    out: .
    opt: paths=source_relative
  - local: [go, run, github.com/decree-tx/decree/scripts/openapi]
    strategy: all
    out: .
    opt: [routes=gateway.yaml]
