version: v2
modules:
  - path: .
lint:
  use: [STANDARD]
  ignore_only: # writes and reads of users' kinds are one command, one reply; Find and FindWhere share their messages
    RPC_REQUEST_RESPONSE_UNIQUE: [quern/v1/grain.proto, quern/v1/key.proto]
    RPC_REQUEST_STANDARD_NAME: [quern/v1/grain.proto, quern/v1/key.proto]
    RPC_RESPONSE_STANDARD_NAME: [quern/v1/grain.proto, quern/v1/key.proto]
breaking:
  use: [WIRE_JSON]
