#!/usr/bin/env bash
# scripts/test.sh GO-TEST-ARGUMENTS… runs go test and then lists the real services that the tests
# used or lacked. If QUERN_REQUIRE_SERVICES=1, a test that lacks a service fails instead of skipping.
set -uo pipefail
cd "$(dirname "$0")/.."

work=$(mktemp -d "${TMPDIR:-/tmp}/quern-test.XXXXXX")
trap 'rm -rf "$work"' EXIT
# Tests append one line to this file for each use: "used NAME DETAIL" or "lacked NAME DETAIL".
export QUERN_TEST_SERVICES_REPORT=$work/services

# The first PostgreSQL server saves its initial data directory here, and later ones copy it.
export QUERN_TEST_POSTGRES=$work/postgres

race=
if [[ " $* " == *" -race "* ]]; then
	race=-race
	# The race detector needs cgo, which also compiles the one dependency written in C.
	# Turning off optimization makes that faster.
	export CGO_ENABLED=1 CGO_CFLAGS="-O0 -g0"
	# Each test binary, and each command that a test runs, would otherwise wait for a second before it exits.
	export GORACE="atexit_sleep_ms=0 ${GORACE:-}"
fi
tier=
tagged=' -tags=(smoke|system|long)'
if [[ " $* " =~ $tagged ]]; then
	tier=${BASH_REMATCH[1]}
	# Several packages run the binary, so build it once for all of them. It is linked again only if
	# it has changed.
	export QUERN_TEST_BINARY=$PWD/bin/test$race/quern
	scripts/progress.sh 'Building the binary for the tests. The first build takes a few minutes.' \
		go build $race -buildvcs=false -o "$QUERN_TEST_BINARY" ./cmd/quern || exit 1
fi
scripts/progress.sh 'Compiling and running the tests.' go test "$@" | grep --text --line-buffered -v '\[no test files\]$'
code=${PIPESTATUS[0]}

echo
echo "Real services:"
if [[ -s $QUERN_TEST_SERVICES_REPORT ]]; then
	sort -u "$QUERN_TEST_SERVICES_REPORT" | sed 's/^/  /'
else
	echo "  these tests needed none"
fi
scripts/linuxonly.sh "$tier"
exit "$code"
