version: v2
plugins:
  - local: protoc-gen-go
    out: depotv1
    opt: paths=source_relative
  - local: protoc-gen-quern
    out: depotv1
    opt: paths=source_relative,skip=depot.v1.Checkout
  - local: protoc-gen-go-grpc
    out: depotv1
    opt: paths=source_relative
