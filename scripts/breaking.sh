#!/usr/bin/env bash
# scripts/breaking.sh [CLASSES] checks that what the last release documents still works, except for the breaks in
# internal/test/compat/breaks.txt. The release is recorded in that package, so the check needs no Git history.
set -euo pipefail
cd -P "$(dirname "$0")/.."

PATH=$PWD/.tools/bin:$PATH QUERN_REQUIRE_SERVICES=1 \
	exec go test -vet=off -count=1 -timeout=1h -tags=system,released -run="^TestBreaking/(${1:-})" ./internal/test/compat
