# Layering is checked by internal/test/repo/arch, not here.
version: "2"
run:
  timeout: 0 # a busy machine is no finding
linters:
  default: none
  enable:
    - bodyclose
    - containedctx
    - contextcheck
    - copyloopvar
    - durationcheck
    - errcheck
    - errname
    - errorlint
    - exhaustive
    - fatcontext
    - forbidigo
    - funlen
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
    funlen:
      lines: 80
      statements: 50
      ignore-comments: true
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
        linters: [funlen, gosec, contextcheck, unparam, forbidigo]
      - path: _test\.go
        linters: [modernize]
        text: stringsbuilder
      # The functions that these helpers take are subtests, not helpers.
      - path: _test\.go
        linters: [thelper]
        source: (inBubble|inPress|withDevices)\(
      # Integer conversions are checked only where the numbers come from outside the process.
      - path-except: ^(internal/(wire|keyfile)/|grains/lock/record\.go)
        linters: [gosec]
        text: G115
      - path: ^storage/storagetest/
        linters: [gosec]
      # Values are copied, compared and encoded through the addresses that a plan has computed.
      - path: ^(internal/plan|grains)/
        linters: [gosec]
        text: G103
      # The simulation logs its own steps only for the reader of a failure.
      - path: ^internal/test/sim/
        linters: [sloglint]
      # Reasons are an enumeration that errors.Is takes, not sentinels.
      - path: ^(failure/reason|errors)\.go$
        linters: [errname]
      # The manual quotes this code, which is written like a user's program, not like the engine.
      - path: ^examples/patterns/
        linters: [errname, forbidigo, nilerr, sloglint, unparam]
      - path: _test\.go
        linters: [errcheck]
        text: \.(Close|RemoveAll)\b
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
