# Targets to build, test and measure Quern. Run `make` without arguments to list them.
#
# Tool versions are pinned in tools/go.mod and in this file. Nothing is installed on the system:
# tools that a target fetches or builds go into .tools/.

SHELL := bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help
MAKEFLAGS += --no-print-directory

# Without cgo the binary is static, and the one dependency written in C is not compiled.
export CGO_ENABLED ?= 0

ROOT := $(CURDIR)
TOOL := go tool -modfile=$(ROOT)/tools/go.mod
PLUGINS := $(ROOT)/.tools/bin
# Each clone has its own linter cache. The cache stores absolute paths, so a shared one would report
# findings from another clone, which no exclusion rule matches.
LINTER := GOGC=400 GOLANGCI_LINT_CACHE=$(ROOT)/.tools/lint-cache $(ROOT)/.tools/golangci-lint/bin/golangci-lint
WITH_PLUGINS := PATH="$(PLUGINS):$$PATH"
BUF := cd proto && $(WITH_PLUGINS) buf

# PKG and RUN select packages and tests: make test PKG=./grains/... RUN=TestCounter
PKG ?= ./...
RUN ?=
# Extra flags for go test, such as -v or -short.
TESTFLAGS ?=
# RACE=1 enables the race detector in the tests and in the binaries that they start.
RACE ?=
# Flags that `make run` passes to `quern bench run`.
ARGS ?= --duration 10s
BENCH ?= .
BENCHTIME ?= 1s
COUNT ?= 1
FUZZTIME ?= 20s
SIMTIME ?= 10m

##@ Use

.PHONY: help
help: ## List the targets
	@awk 'BEGIN { FS = ":.*## " } \
	  /^##@ / { printf "\n%s\n", substr($$0, 5) } \
	  /^[a-zA-Z0-9_-]+:.*## / { printf "  %-16s %s\n", $$1, $$2 }' $(firstword $(MAKEFILE_LIST))

.PHONY: build
build: ## Build bin/quern
	go build -o bin/quern ./cmd/quern

.PHONY: deb
deb: build ## Build a Debian package in bin/, with a systemd unit
	@scripts/deb.sh bin/quern

.PHONY: run
run: build ## Start a temporary node, run a load benchmark against it and stop it (ARGS=…)
	@scripts/run.sh bin/quern $(ARGS)

.PHONY: cluster
cluster: build consul postgres ## Start a local cluster of three nodes with Consul and PostgreSQL; Ctrl-C stops it
	@go run ./internal/test/rig/playground -servers $(or $(SERVERS),1) bin/quern

##@ Check

.PHONY: test
test: services ## Run the tests that CI runs (PKG=… RACE=1 TESTFLAGS=…), or selected tests at full size (RUN=…)
	@scripts/test.sh $(if $(RACE),-race) -vet=off -p=3 -parallel=4 -shuffle=on -timeout=$(if $(RACE),45m,15m) \
	  $(if $(RUN),-run='$(RUN)',-short -skip='^($(SKIP))$$') $(if $(filter ./...,$(PKG)),$(WAITING) $(if $(RUN),./...,$(filter-out $(DEFERRED),$(TESTED))),$(PKG)) $(TESTFLAGS)

# Many tests spend their time waiting, so make test runs more of them at once than there are CPUs,
# and starts with the packages that wait longest. It skips go vet, which make lint includes.
WAITING = ./internal/test/crash ./storage/postgres ./cmd/quern ./internal/test/repo/deploy ./internal/test/repo/listings

# The packages that have tests.
TESTED = $(patsubst github.com/quern-io/quern%,.%,$(shell go list -f '{{if or .TestGoFiles .XTestGoFiles}}{{.ImportPath}}{{end}}' ./...))
# make test leaves these packages to make test-long, unless PKG or RUN selects them. Each of them
# takes long to compile and link, and tests examples, tools or paths that other packages also cover.
DEFERRED = ./examples/% ./bench/peers ./internal/test/cluster ./internal/test/console ./internal/test/long ./internal/test/rig/%

# make test leaves these tests to make test-long, unless RUN selects them.
SKIP = $(LONG)|$(COSTLY)
# Tests that inject faults into clusters of processes, which takes minutes, or that measure memory.
LONG = TestShared|TestReplicated|TestMemory|TestMemoryHandedOver|TestThreeServers|TestBadDays|TestClocksApart|TestOldTable|TestUpgradeOfKinds|TestConsulAwayForAnHour|TestIdleCounterIsSmall|TestIdleConnections|TestIdleFrames|TestIdleTLS|TestFloods|TestScheduleInDirectory|TestScheduleInBucket
# Tests that use a lot of CPU time for the coverage that they add: they check other tests or the
# tools around the node, a cheaper test covers most of the same code, or make breaking runs them.
# make test-race does not skip them.
COSTLY = TestFirstServerWaitsForUpgrade|TestConformanceWhileMoving|TestStandbyPromoted|TestUnreplicatedCommits|TestAddAfterFailover|TestAddAfterAsynchronousFailover|TestOnlyServerPromoted|TestDoubtPrecedesFailover|TestAcceptWithoutLocks|TestServerHangs|TestHangWhileConnecting|TestOverview|TestKeyPages|TestAlertsFire|TestSecrets|TestKillExamples|TestNodeOnFullDisk|TestConformanceDisk|TestEveryWorkloadIsCleanOnAHonestTarget|TestHistoriesAreNoticed|TestGroupHistoriesAreNoticed|TestStreamFaultsAreNoticed|TestBatchFaultsAreNoticed|TestPlantedBugs|TestOmittedRulesAreNoticed|TestWorldsNotice|TestFlippedByteNotices|TestPowerCutNotices|TestCheckFindsWhatATargetDoes|TestEntryCheckFindsWhatATargetDoes|TestLockCheckFindsWhatATargetDoes|TestReleasedCommands|TestReleasedRoutes

.PHONY: sim
sim: ## Simulate clusters under faults with random seeds for SIMTIME, or repeat SEED=… until it fails (RACE=1)
	$(if $(RACE),CGO_ENABLED=1) go test $(if $(RACE),-race) -vet=off -count=1 -timeout=0 -v ./internal/test/sim -sim.time=$(SIMTIME) $(if $(SEED),-sim.seed=$(SEED))

.PHONY: services
services: redis consul postgres grpcio grpcurl prometheus chromium seaweedfs

.PHONY: consul
consul: ## Find or fetch Consul, for the cluster tests
	@scripts/consul.sh

.PHONY: test-long
test-long: ## Run everything that make test skips: the next four targets and five minutes of sim (an hour or more)
	$(MAKE) -k -j1 test-whole test-race test-faults test-race-faults sim SIMTIME=5m

# With the build tag long, these packages have more tests, longer faults and real-time limits.
TIMED = ./internal/test/cluster ./internal/test/crash ./internal/test/long ./storage/postgres
# The packages in which make test shortens or skips a test.
SHORTENED = $(sort $(patsubst %/,%,$(dir $(shell grep -rlE --include='*.go' --exclude-dir='.?*' 'testing\.Short\(\)|^func ($(SKIP))\b' .))))

.PHONY: test-whole test-race test-faults test-race-faults
test-whole: shells ## Run at full size the packages that make test shortens or defers, except those in test-faults
	$(MAKE) test RUN=. PKG='$(filter-out $(TIMED),$(sort $(SHORTENED) $(filter $(DEFERRED),$(TESTED))))'

test-race: ## Run the short tests with the race detector, except those in test-race-faults
	$(MAKE) test RACE=1 SKIP='$(LONG)' PKG="$$(go list ./... | grep -v internal/test/cluster | xargs)"

test-faults: services typescript ## Run the fault and scale tests on real processes; needs an idle machine (PKG=… RUN=… TESTFLAGS=…)
	nice -n -5 go test -vet=off -tags=long -count=1 -timeout=45m -p=1 -v -run='$(RUN)' $(if $(filter ./...,$(PKG)),$(TIMED),$(PKG)) $(TESTFLAGS)

# With the race detector, one cluster under load can use two CPUs, so the tests run one at a time.
test-race-faults: services ## Run the cluster fault tests with the race detector enabled in the nodes
	CGO_ENABLED=1 CGO_CFLAGS="-O0 -g0" GOFLAGS=-race go test -vet=off -count=1 -parallel=1 -timeout=45m ./internal/test/cluster $(TESTFLAGS)

.PHONY: lint
lint: lint-go lint-proto ## Run lint-go and lint-proto

.PHONY: lint-go
lint-go: linter ## Check the Go code, its layering, the documents and the shell scripts
	$(LINTER) run --allow-parallel-runners
	go test -vet=off ./internal/test/repo/arch ./internal/test/repo/docscheck
	for f in scripts/*.sh .ci/run; do bash -n "$$f"; done

.PHONY: lint-proto
lint-proto: buf ## Check the style and formatting of the protobuf files
	$(BUF) lint
	$(BUF) format --diff --exit-code

.PHONY: breaking
breaking: ## Check that protocol, Go API, command line and routes are compatible with every release (AGAINST=REF)
	@scripts/breaking.sh $(AGAINST)

.PHONY: released
released: buf consul postgres seaweedfs ## Record a release for `make breaking` and internal/test/compat (REF=…)
	@scripts/released.sh $(REF)

.PHONY: check-generated
check-generated: buf plugins ## Check that the generated Go code is up to date
	rm -rf .tools/gen && mkdir -p .tools/gen/proto
	$(BUF) generate -o $(ROOT)/.tools/gen/proto
	diff -ru messages .tools/gen/messages
	cd examples/bank && $(WITH_PLUGINS) buf generate -o $(ROOT)/.tools/gen
	diff -ru examples/bank/bankv1 .tools/gen/bankv1
	cd bench/peers/statesv1 && $(WITH_PLUGINS) buf generate -o $(ROOT)/.tools/gen
	diff -u bench/peers/statesv1/states.pb.go .tools/gen/states.pb.go
	cd internal/test/sim/racksv1 && $(WITH_PLUGINS) buf generate -o $(ROOT)/.tools/gen
	diff -u internal/test/sim/racksv1/racks.pb.go .tools/gen/racks.pb.go

.PHONY: check-tidy
check-tidy: ## Check that go.mod is tidy and that the downloaded modules are unmodified
	go mod tidy -diff
	go mod verify

.PHONY: vuln
vuln: ## Check for known vulnerabilities in the code that Quern calls
	$(TOOL) govulncheck ./...

.PHONY: cover
cover: ## Measure test coverage and write cover.out
	go test -coverpkg=./... -coverprofile=cover.out $(PKG)
	go tool cover -func=cover.out | tail -1

.PHONY: fuzz
fuzz: ## Run each fuzz target for FUZZTIME
	@scripts/fuzz.sh $(FUZZTIME)

##@ Measure

.PHONY: bench
bench: ## Run the Go benchmarks (PKG=… BENCH=… BENCHTIME=… COUNT=…)
	go test -run='^$$' -bench='$(BENCH)' -benchmem -benchtime=$(BENCHTIME) -count=$(COUNT) $(PKG)

.PHONY: bench-peers
bench-peers: build redis etcd consul ## Benchmark Quern against its peers in alternating rounds and write bench/results/
	@scripts/bench-peers.sh

.PHONY: redis
redis: ## Find or fetch Redis, for the benchmarks
	@scripts/redis.sh

.PHONY: etcd
etcd: ## Find or fetch etcd, for the benchmarks
	@scripts/etcd.sh

.PHONY: shells
shells: ## Fetch zsh, fish and bash-completion, for the test of shell completion
	@scripts/shells.sh

.PHONY: postgres
postgres: ## Find or fetch a PostgreSQL server, for the tests
	@scripts/postgres.sh

.PHONY: grpcio
grpcio: ## Find or fetch Python's gRPC tools, for the test of examples/bank
	@scripts/grpcio.sh

.PHONY: prometheus
prometheus: ## Find or fetch Prometheus, for the alert tests
	@scripts/prometheus.sh

.PHONY: chromium
chromium: ## Find or fetch Chromium and axe-core, for the console tests
	@scripts/chromium.sh

.PHONY: seaweedfs
seaweedfs: ## Find or fetch SeaweedFS, the S3 server for the backup tests
	@scripts/seaweedfs.sh

.PHONY: typescript
typescript: ## Fetch Node.js and a TypeScript generator, for the test of the OpenAPI document
	@scripts/typescript.sh

.PHONY: grpcurl
grpcurl: ## Fetch grpcurl, for the tests of the manual's listings
	@scripts/tool.sh github.com/fullstorydev/grpcurl/cmd/grpcurl 1.9.3

##@ Change

.PHONY: generate
generate: buf plugins ## Generate Go code from the protobuf files
	$(BUF) format --write
	$(BUF) generate
	cd examples/bank && $(WITH_PLUGINS) buf generate
	cd bench/peers/statesv1 && $(WITH_PLUGINS) buf generate
	cd internal/test/sim/racksv1 && $(WITH_PLUGINS) buf generate

.PHONY: docs
docs: ## Update the generated tables in the manual
	@go test ./internal/test/repo/docscheck -count=1 -run='^TestGenerated$$' -write

.PHONY: pictures
pictures: consul chromium ## Take the manual's screenshots of the console and the chat
	go test ./internal/test/console -count=1 -run='^Test(Overview|KindsPage|StuckMessagesPage)$$' -pictures=$(ROOT)/docs
	go test ./examples/chat -count=1 -run=TwoBrowsers -picture=$(ROOT)/docs/chat.png

.PHONY: fmt
fmt: buf linter ## Format the Go code and the protobuf files
	$(LINTER) fmt
	$(BUF) format --write

.PHONY: buf
buf: $(PLUGINS)/buf

$(PLUGINS)/buf: tools/go.mod scripts/buf.sh
	@scripts/buf.sh

.PHONY: linter
linter:
	@scripts/tool.sh github.com/golangci/golangci-lint/v2/cmd/golangci-lint 2.12.2

.PHONY: plugins
plugins: $(PLUGINS)/.built
	go build -o $(PLUGINS)/ ./cmd/protoc-gen-quern

# The caller's GOFLAGS, such as -race, are meant for Quern and not for the tools. Only -gcflags and
# -trimpath are kept, because without them the standard library would be compiled a second time.
$(PLUGINS)/.built: tools/go.mod tools/go.sum
	mkdir -p $(PLUGINS)
	GOFLAGS='$(filter -trimpath -gcflags=%,$(GOFLAGS))' go build -modfile=tools/go.mod -o $(PLUGINS)/ \
	  google.golang.org/protobuf/cmd/protoc-gen-go \
	  google.golang.org/grpc/cmd/protoc-gen-go-grpc \
	  connectrpc.com/connect/cmd/protoc-gen-connect-go \
	  github.com/planetscale/vtprotobuf/cmd/protoc-gen-go-vtproto
	touch $@

.PHONY: clean
clean: ## Remove binaries, fetched tools, benchmark results and ./quern-data
	rm -rf bin .tools bench/results quern cover.out quern-data
