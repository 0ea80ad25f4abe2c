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
