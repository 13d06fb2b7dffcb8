# Targets to build, test and measure Quern. Run `make` without arguments to list them.
#
# Tool versions are pinned in tools/go.mod and in this file. Nothing is installed on the system:
# tools that a target fetches or builds go into .tools/.

# The make of macOS ignores .SHELLFLAGS, so a recipe must not rely on them to notice a failure.
SHELL := bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help
MAKEFLAGS += --no-print-directory

# Without cgo the binary is static, and the one dependency written in C is not compiled.
export CGO_ENABLED ?= 0

ROOT := $(CURDIR)
TOOL := go tool -modfile=$(ROOT)/tools/go.mod
PLUGINS := $(ROOT)/.tools/bin
LINTER := $(ROOT)/.tools/golangci-lint/bin/golangci-lint
WITH_PLUGINS := PATH="$(PLUGINS):$$PATH"
BUF := cd proto && $(WITH_PLUGINS) buf
# These examples are modules of their own, so that Quern does not depend on their libraries.
EXAMPLE_MODULES := $(patsubst %/go.mod,%,$(wildcard examples/*/go.mod))

# make run and all checks compile with the same flags, so that they share Go's build cache. Compiling and
# linking take less time without debugging information, and with fewer garbage collections. Stack traces
# and profiles still work. With -trimpath, clones in other directories share the cache too.
QUICK_FLAGS := -trimpath -gcflags=all=-dwarf=false -ldflags=-w
QUICK = GOGC=400 GOFLAGS='$(QUICK_FLAGS) $(filter-out $(QUICK_FLAGS),$(shell go env GOFLAGS))'

# PKG and RUN select packages and tests: make test PKG=./grains/... RUN=PATTERN
PKG ?= ./...
RUN ?=
# Extra flags for go test, such as -v.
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
	@$(QUICK) scripts/progress.sh 'Building bin/quern. The first build takes a few minutes.' go build -o bin/quern ./cmd/quern

.PHONY: deb
deb: build ## Build a Debian package in bin/, with a systemd unit
	@scripts/deb.sh bin/quern

.PHONY: run
run: build ## Start a temporary node, run a load benchmark against it and stop it (ARGS=…)
	@scripts/run.sh bin/quern $(ARGS)

.PHONY: cluster
cluster: build consul postgres ## Start a local cluster of three nodes with Consul and PostgreSQL; Ctrl-C stops it
	@$(QUICK) go build -o bin/test/ ./internal/test/rig/playground
	@bin/test/playground -servers $(or $(SERVERS),1) bin/quern

##@ Check

# Build tags divide the tests into tiers; see CONTRIBUTING.md. Many tests spend their time waiting, so
# more of them run at once than there are CPUs. make lint includes go vet.
JOBS ?= $(shell echo $$(($$(getconf _NPROCESSORS_ONLN) + 1)))
TEST = $(QUICK) scripts/test.sh -vet=off -p=$(JOBS) -parallel=4 -shuffle=on -timeout=20m $(if $(RACE),-race)
# This enables the runtime's checks of its own state. The tag invariants would compile most packages again.
# Without a symbol table, each link takes a sixth less time.
INVARIANTS := -ldflags='-s -X=github.com/quern-io/quern/internal/observe/invariants.mode=on'
# The packages whose first tier also runs with the race detector. cluster/lease and cluster/placement
# have no goroutines.
ENGINE = $(filter-out %/cluster/lease %/cluster/placement, \
  $(shell go list ./actors/... ./grains/... ./storage/... ./cluster/... ./server/... ./client ./internal/wire))

# These packages test whole clusters, or programs that are built on Quern. Each compiles the engine's generic code
# again and links all of it, so make test leaves them to make test-integration.
INTEGRATION := ./internal/node ./bench/... ./examples/... $(addprefix ./internal/test/,declared doors programs ratchet rounds sim web)
tested = $(shell scripts/tested.sh $(1))
SELECTED = $(RUN)$(filter-out file,$(origin PKG))

.PHONY: test
test: consul postgres ## Run the tests of the packages, every command, and kills on each store (PKG=… RUN=… RACE=1 TESTFLAGS=…)
	@$(TEST) -tags=smoke $(INVARIANTS) -run='$(value RUN)' \
	  $(if $(SELECTED),$(PKG),$(filter-out $(call tested,$(INTEGRATION)),$(call tested,./...))) $(TESTFLAGS)

.PHONY: test-integration
test-integration: ## Run the rest of the first tier: clusters in one process, the simulation and the examples
	@$(TEST) $(INVARIANTS) $(call tested,$(INTEGRATION)) $(TESTFLAGS)

.PHONY: test-all
test-all: test test-integration test-system test-race ## Run test, test-integration, test-system and test-race

.PHONY: test-system
test-system: services ## Run the system tier: failovers, other services and the manual's listings (PKG=… RUN=… RACE=1)
	@selection=$$(scripts/tagged.sh system $(PKG)) && \
	  $(TEST) -tags=system $(INVARIANTS) $$selection $(if $(RUN),-run='$(value RUN)') $(TESTFLAGS)
	@$(if $(filter ./...,$(PKG)),$(subst test.sh,test.sh -C examples/limiter,$(TEST)) -tags=system $(INVARIANTS) -run='$(value RUN)' .)

# The race detector multiplies the memory of the heap, so these tests collect their garbage early.
.PHONY: test-race
test-race: ## Run the engine's first tier with the race detector
	@$(TEST) -race -exec='env GOGC=50' -timeout=40m -run='$(value RUN)' $(if $(filter ./...,$(PKG)),$(ENGINE),$(PKG)) $(TESTFLAGS)

.PHONY: test-long
test-long: $(if $(LIST),,services redis etcd chromium shells nats kubernetes proxies) ## Run the long tier, and print each target's time (ONLY=PATTERN LIST=1)
	@$(QUICK) scripts/long.sh $(if $(LIST),-n) '$(value ONLY)'

.PHONY: limits
limits: $(if $(LIST),,services) ## Check the manual's limits on real processes; needs an idle machine (ONLY=PATTERN LIST=1 LANES=… TESTFLAGS=…)
	@$(QUICK) scripts/limits.sh $(if $(LIST),-n) '$(value ONLY)' $(TESTFLAGS)

# With the overlay of scripts/replay.sh, a seed repeats its run. STOCK=1 and RACE=1 use Go's own runtime instead. All
# these targets have the tag invariants, so that they share one build, and each repeats a failure of another.
FRESH = $(if $(SEED),QUERN_SEED=$(SEED)) $(QUICK) scripts/$(if $(RACE)$(STOCK),test,replay).sh $(if $(RACE),-race) \
  -tags=long,invariants -vet=off -count=1 -timeout=0 -v

.PHONY: test-seeds
test-seeds: ## Run the fixed seeds of sim, programs and workflows in fixed orders, and check that they repeat
	@$(QUICK) scripts/seeds.sh -tags=system,invariants -vet=off -count=1 -p=$(JOBS) -timeout=1h $(TESTFLAGS)

.PHONY: sim
sim: ## Simulate clusters under faults with new seeds for SIMTIME, or repeat the run of SEED=… (STOCK=1 RACE=1 TESTFLAGS=…)
	@$(FRESH) ./internal/test/sim -sim.time=$(SIMTIME) $(TESTFLAGS)

.PHONY: programs
programs: ## Compare random programs with the model for SIMTIME, or repeat the run of SEED=… (STOCK=1 RACE=1 TESTFLAGS=…)
	@$(FRESH) ./internal/test/programs -programs.time=$(SIMTIME) $(TESTFLAGS)

.PHONY: workflows
workflows: ## Disturb random workflows for SIMTIME, or repeat the run of SEED=… (STOCK=1 RACE=1 TESTFLAGS=…)
	@$(FRESH) ./workflow -workflows.time=$(SIMTIME) $(TESTFLAGS)

.PHONY: services
services: consul postgres pgbouncer grpcio grpcurl prometheus seaweedfs typescript ## Find or fetch the programs of the system tier; make consul, and so on, fetches one

.PHONY: alternatives chromium consul etcd grpcio kubernetes nats pgbouncer postgres prometheus proxies redis seaweedfs shells typescript
alternatives chromium consul etcd grpcio kubernetes nats pgbouncer postgres prometheus proxies redis seaweedfs shells typescript:
	@$(QUICK) scripts/fetch.sh $@

.PHONY: grpcurl
grpcurl:
	@$(QUICK) scripts/tool.sh github.com/fullstorydev/grpcurl/cmd/grpcurl 1.9.4

.PHONY: lint
lint: lint-go lint-proto ## Run lint-go and lint-proto

.PHONY: lint-go
lint-go: linter ## Check the Go code, its layering, the documents and the shell scripts
	$(QUICK) scripts/lint.sh $(LINTER)
	$(QUICK) go test -vet=off ./internal/test/repo/arch ./internal/test/repo/docscheck
	for f in scripts/*.sh .ci/run; do bash -n "$$f" || exit; done

.PHONY: lint-proto
lint-proto: buf ## Check the style and formatting of the protobuf files
	$(BUF) lint
	$(BUF) format --diff --exit-code

.PHONY: breaking
breaking: buf plugins typescript ## Check that what the last release documents still works, except for the listed breaks (RUN=…)
	@$(QUICK) scripts/breaking.sh '$(value RUN)'

.PHONY: released
released: buf consul postgres seaweedfs ## Record a release for `make breaking` and internal/test/compat (REF=…)
	@$(QUICK) scripts/released.sh $(REF)

.PHONY: check-generated
check-generated: buf plugins ## Check that the generated Go code is up to date
	$(QUICK) go run ./cmd/quern-generate -check ./... $(EXAMPLE_MODULES)
	rm -rf .tools/gen && mkdir -p .tools/gen/proto
	$(BUF) generate -o $(ROOT)/.tools/gen/proto
	diff -ru messages .tools/gen/messages
	cd examples/bank && $(WITH_PLUGINS) buf generate -o $(ROOT)/.tools/gen
	diff -ru examples/bank/bankv1 .tools/gen/bankv1
	cd examples/depot && $(WITH_PLUGINS) buf generate -o $(ROOT)/.tools/gen
	diff -ru examples/depot/depotv1 .tools/gen/depotv1
	cd bench/peers/statesv1 && $(WITH_PLUGINS) buf generate -o $(ROOT)/.tools/gen
	diff -u bench/peers/statesv1/states.pb.go .tools/gen/states.pb.go
	cd internal/test/sim/racksv1 && $(WITH_PLUGINS) buf generate -o $(ROOT)/.tools/gen
	diff -u internal/test/sim/racksv1/racks.pb.go .tools/gen/racks.pb.go

.PHONY: check-tidy
check-tidy: ## Check that go.mod is tidy and that the downloaded modules are unmodified
	go mod tidy -diff
	for dir in $(EXAMPLE_MODULES); do go -C $$dir mod tidy -diff || exit; done
	go mod verify

.PHONY: vuln
vuln: ## Check for known vulnerabilities in the code that Quern calls
	$(TOOL) govulncheck ./...

.PHONY: cover
cover: services ## Measure test coverage and write cover.out
	go test -tags=smoke,system -coverpkg=./... -coverprofile=cover.out $(PKG)
	go tool cover -func=cover.out | tail -1

.PHONY: fuzz
fuzz: ## Run each fuzz target for FUZZTIME
	@scripts/fuzz.sh $(FUZZTIME)

##@ Measure

.PHONY: bench
bench: ## Run the Go benchmarks (PKG=… BENCH=… BENCHTIME=… COUNT=…)
	go test -tags=system,long -run='^$$' -bench='$(BENCH)' -benchmem -benchtime=$(BENCHTIME) -count=$(COUNT) $(PKG)

.PHONY: ratchet
ratchet: ## Fail if a call takes 5 % more instructions than in the last release; needs valgrind (ONLY=PATTERN)
	@$(QUICK) scripts/ratchet.sh '$(value ONLY)'

.PHONY: figures
figures: redis etcd consul postgres nats alternatives ## Measure the published figures, and write them into the pages; needs an idle machine (ONLY=PATTERN TESTFLAGS=…)
	@$(QUICK) scripts/figures.sh '$(value ONLY)' $(TESTFLAGS)

##@ Change

.PHONY: generate
generate: buf plugins ## Generate Go code from the protobuf files and from the structs of kinds
	$(QUICK) go run ./cmd/quern-generate ./... $(EXAMPLE_MODULES)
	$(BUF) format --write
	$(BUF) generate
	cd examples/bank && $(WITH_PLUGINS) buf generate
	cd examples/depot && $(WITH_PLUGINS) buf generate
	cd bench/peers/statesv1 && $(WITH_PLUGINS) buf generate
	cd internal/test/sim/racksv1 && $(WITH_PLUGINS) buf generate

.PHONY: docs
docs: ## Update the generated tables in the manual, the alerts and deploy/kubernetes.yaml
	@$(QUICK) go test -vet=off ./internal/test/repo/docscheck ./internal/test/repo/deploy ./internal/observe/problem -count=1 -write

.PHONY: pictures
pictures: consul chromium ## Take the manual's screenshots of the console and the examples
	go test -tags=long -count=1 -p=1 ./internal/test/console ./examples/agent ./examples/fleet ./examples/shop -pictures=$(ROOT)/docs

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
	@$(QUICK) scripts/tool.sh github.com/golangci/golangci-lint/v2/cmd/golangci-lint 2.16.0

.PHONY: plugins
plugins: $(PLUGINS)/.built # protoc-gen-go has the version of Quern's protobuf library
	$(QUICK) go build -o $(PLUGINS)/ ./cmd/protoc-gen-quern google.golang.org/protobuf/cmd/protoc-gen-go

# The caller's GOFLAGS, such as -race, are meant for Quern and not for the tools.
$(PLUGINS)/.built: tools/go.mod tools/go.sum
	mkdir -p $(PLUGINS)
	GOFLAGS='$(QUICK_FLAGS)' go build -modfile=tools/go.mod -o $(PLUGINS)/ \
	  google.golang.org/grpc/cmd/protoc-gen-go-grpc \
	  connectrpc.com/connect/cmd/protoc-gen-connect-go \
	  github.com/planetscale/vtprotobuf/cmd/protoc-gen-go-vtproto
	touch $@

.PHONY: clean
clean: ## Remove binaries, fetched tools, benchmark results and ./quern-data
	rm -rf bin .tools bench/results quern cover.out quern-data
