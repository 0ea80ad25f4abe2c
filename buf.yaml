# buf checks the STANDARD rules, that every element has a comment, and wire and JSON compatibility with the last release.
version: v2
modules:
  - path: proto
lint:
  use:
    - STANDARD
    - COMMENTS
  ignore:
    - proto/etcd # etcd determines these names.
    - proto/google
breaking:
  use:
    - FILE
  ignore:
    - proto/google
  ignore_only:
    # Release 0.4.0 reserved field 16 of CheckResponse, but already sent `index_faults` in it. Remove this after 0.5.0.
    RESERVED_MESSAGE_NO_DELETE:
      - proto/kvstore/raft/v1/raft.proto
