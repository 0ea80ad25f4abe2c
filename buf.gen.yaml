# Generates the committed stubs of the public API. Plugins run locally at pinned versions; clients/go/generate calls
# buf.
version: v2
clean: true
inputs:
  - directory: .
    paths:
      - proto/kvstore/v1
      - proto/kvstore/admin/v1
plugins:
  - local: [go, run, google.golang.org/protobuf/cmd/protoc-gen-go@v1.36.12]
    out: clients/go/gen
    opt: paths=source_relative
    strategy: all
  - local: [go, run, google.golang.org/grpc/cmd/protoc-gen-go-grpc@v1.6.2]
    out: clients/go/gen
    opt: paths=source_relative
    strategy: all
