# Layering is checked by internal/test/repo/arch, not here.
version: "2"
run:
  timeout: 0 # a busy machine is no finding
  build-tags: [smoke, system, long, invariants]
linters:
  default: none
  # Three common linters do not fit. contextcheck and containedctx reject every stream, store and
  # turn that has a lifetime of its own. errname rejects refusals, which are named after their cause.
  enable:
    - bodyclose
    - copyloopvar
    - durationcheck
    - errcheck
    - errorlint
    - exhaustive
    - fatcontext
    - forbidigo
    - gochecknoinits
    - godoclint
    - gosec
    - govet
    - importas
    - ineffassign
    - makezero
    - misspell
    - modernize
    - nakedret
    - nilerr
    - noctx
    - nolintlint
    - promlinter
    - reassign
    - recvcheck
    - revive
    - sloglint
    - staticcheck
    - thelper
    - unconvert
    - unparam
    - unused
    - usetesting
    - wastedassign
  settings:
    errcheck:
      check-type-assertions: true
      exclude-functions: [fmt.Fprint, fmt.Fprintf, fmt.Fprintln]
    exhaustive:
      default-signifies-exhaustive: true
    forbidigo:
      analyze-types: true
      forbid:
        - pattern: ^time\.(Sleep|After|Tick)$
          msg: wait on a signal, or on a timer that can be stopped
        - pattern: ^(fmt\.Print.*|print|println|log\..*)$
          msg: use slog
        - pattern: ^slog\.(Default|Info|Warn|Error|Debug)$
          msg: log through an injected *slog.Logger
        - pattern: ^panic$
          msg: return an error; panic only on a defect of Quern, with a nolint that says which
    gosec:
      excludes:
        - G204 # Operators choose the commands that Quern runs,
        - G304 # and the files that it reads.
        - G702
        - G703
    importas:
      no-unaliased: true
      alias:
        - pkg: github.com/asynkron/protoactor-go/(actor)
          alias: p$1
        - pkg: github.com/quern-io/quern/messages/quern/(v\d+)
          alias: quern$1
        - pkg: github.com/quern-io/quern/messages/quern/store/(v\d+)
          alias: store$1
        - pkg: github.com/quern-io/quern/messages/quern/cluster/(v\d+)
          alias: cluster$1
    nolintlint:
      require-explanation: true
      require-specific: true
    staticcheck:
      # The default checks, without QF1008, which panics on package actors.
      checks: [all, -ST1000, -ST1003, -ST1016, -ST1020, -ST1021, -ST1022, -QF1008]
    sloglint:
      attr-only: true
      context: scope
      static-msg: true
      key-naming-case: snake
      no-global: all
  exclusions:
    generated: lax
    rules:
      - path: _test\.go
        linters: [unparam, forbidigo]
      # Tests talk only to their own processes, and end them with signals.
      - path: _test\.go|^(internal/test|bench/peers|cluster/clustertest|storage/storagetest)/
        linters: [gosec, noctx]
      - path: _test\.go
        linters: [modernize]
        text: stringsbuilder
      # These functions are the bodies of tests, not helpers.
      - path: _test\.go
        linters: [thelper]
        source: (bubble\.Run|bubble\.Subtest|eachLimiter|onEachStore|onStores|onOneProcessor|withHolds|inDepot|inEachProtocol|inEachWay|inMill|inMinefield|inPress|subtest|withDevices)\(|^func test[A-Z]
      # Released names that only the engine needs are deprecated for programs, but not for the engine.
      - path-except: ^(examples|handles|workflow)/
        linters: [staticcheck]
        text: 'SA1019: .* (only the engine needs it|the engine sends a separate operation)'
      # A loop may do all of its work in its header.
      - linters: [revive]
        text: empty-block
      # The engine passes signals, such as "park this call", as errors that it never wraps. The same
      # value inside a user's error must not be taken for the signal.
      - path: _test\.go|^(actors|grains)/
        linters: [errorlint]
        text: type (assertion|switch) on error
      # Randomness is for jitter and load, except in the packages that handle secrets.
      - path-except: ^(internal/(security|text/secret)|server)/
        linters: [gosec]
        text: G404
      # Integer conversions are checked only where people write the numbers. The wire codecs wrap
      # integers as protobuf does, and are fuzzed against it.
      - path-except: ^internal/transfer/keyfile/
        linters: [gosec]
        text: G115
      # Values are copied, compared and encoded through the addresses that a plan has computed.
      - path: ^(internal/values/plan|grains)/
        linters: [gosec]
        text: G103
      # A batch reads the keys in its requests without copying them.
      - path: ^actors/commands_resolve\.go
        linters: [gosec]
        text: G103
      # A page takes over the states that it has read.
      - path: ^actors/internal/query/find_reply\.go
        linters: [gosec]
        text: G103
      # A direct write needs a buffer with an aligned address.
      - path: ^storage/internal/journal/direct\.go
        linters: [gosec]
        text: G103
      # A branch compares the addresses of stack frames.
      - path: ^workflow/stack\.go
        linters: [gosec]
        text: G103
      # Prefetching takes addresses; see package prefetch.
      - path: ^actors/(commands_prefetch|dedup|internal/resident/table|internal/idempotency/session_window)\.go
        linters: [gosec]
        text: G103
      # The simulation logs its own steps only for the reader of a failure.
      - path: ^internal/test/sim/
        linters: [sloglint]
      # The manual quotes this code, which is written like a user's program, not like the engine.
      - path: ^examples/(agent|chat|fleet|ingest|labels|limiter|login|patterns|reports|shop|tenants)/
        linters: [forbidigo, nilerr, sloglint, unparam]
      # The login's cookies are Secure except on localhost, and the browser of its tests closes each body itself.
      - path: ^examples/login/
        linters: [gosec, bodyclose]
        text: G124|response body
      # This wait also ends with the commit, the caller's context or the node.
      - path: ^actors/records\.go
        linters: [forbidigo]
        source: again = time\.After
      # A failed type assertion fails the test.
      - path: _test\.go
        linters: [errcheck]
        text: \.(Close|RemoveAll)\b|^Error return value is not checked
      # Code that writes checks the result of Close or Sync on its way to success.
      - linters: [errcheck]
        source: ^\s*defer .*\.Close\(\)$
formatters:
  enable:
    - gofumpt
    - gci
  exclusions:
    generated: lax
  settings:
    gci:
      sections: [standard, default, prefix(github.com/quern-io/quern)]
    gofumpt:
      module-path: github.com/quern-io/quern
