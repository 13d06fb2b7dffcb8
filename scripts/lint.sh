#!/usr/bin/env bash
# scripts/lint.sh LINTER runs golangci-lint on a copy of the working tree in the user's cache directory.
#
# The linter needs minutes without its cache, and the cache stores absolute paths. The copy always has
# the same path, so all clones can share one cache, including the new clone of each CI run.
set -euo pipefail
cd "$(dirname "$0")/.."

# lint LINTER checks the main module, and the examples that are modules of their own.
lint() {
	local module failed=0
	for module in go.mod examples/*/go.mod; do
		(cd "$(dirname "$module")" && "$1" run --allow-parallel-runners) || failed=1
	done
	return "$failed"
}

if ! command -v flock >/dev/null; then
	GOLANGCI_LINT_CACHE=$PWD/.tools/lint-cache lint "$1"
	exit
fi
shared=${XDG_CACHE_HOME:-$HOME/.cache}/quern-lint
mkdir -p "$shared"
exec 9>"$shared/lock"
flock 9
rm -rf "$shared/tree"
mkdir "$shared/tree"
# A file that was deleted stays in the list until the deletion is staged.
git ls-files -z --cached --others --exclude-standard | tar -c --null --ignore-failed-read -T - | tar -x -C "$shared/tree"
cd "$shared/tree"
GOLANGCI_LINT_CACHE=$shared/cache lint "$1"
