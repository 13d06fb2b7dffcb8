#!/usr/bin/env bash
# scripts/replay.sh GO-TEST-ARGUMENTS… runs go test with the overlay that lets a seed repeat its run; see
# internal/test/rig/replay. If the overlay does not fit the installed Go, it says so and runs the tests without it,
# or fails if QUERN_TEST_REQUIRE_OVERLAY is set.
set -euo pipefail
cd "$(dirname "$0")/.."

# No later command runs these tests instead.
unset QUERN_ONLY_REPLAYS
if go run ./internal/test/rig/replay/overlay .tools/replay; then
	set -- -overlay=.tools/replay/overlay.json "$@"
elif [[ -n ${QUERN_TEST_REQUIRE_OVERLAY-} ]]; then
	echo "The overlay does not fit $(go env GOVERSION). Adapt internal/test/rig/replay/overlay to it, or use a Go that is outside the module cache." >&2
	exit 1
else
	echo "The overlay does not fit $(go env GOVERSION), so a seed determines its plan, but not the order of goroutines." >&2
fi
scripts/progress.sh 'Compiling and running the tests. The first build with the overlay takes a few minutes.' go test "$@"
