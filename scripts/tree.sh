#!/usr/bin/env bash
# scripts/tree.sh REF [DIRECTORY…]: extracts a commit of this repository under .tools and
# prints where. Each DIRECTORY is copied into it from the working tree, so that a program
# of today's tests can be built against a release. The path depends only on the commit,
# which lets Go's build cache serve later builds.
set -euo pipefail
cd "$(dirname "$0")/.."

if ! commit=$(git rev-parse --verify --quiet "${1:?usage: scripts/tree.sh REF [DIRECTORY…]}^{commit}"); then
	echo "this clone has no commit $1; a shallow clone gets it with git fetch --unshallow" >&2
	exit 1
fi
tree=$PWD/.tools/trees/$commit
if [[ ! -d $tree ]]; then
	mkdir -p .tools/trees
	partial=$(mktemp -d "$tree.XXXXXX")
	git archive "$commit" | tar -x -C "$partial"
	mv "$partial" "$tree"
fi
for directory in "${@:2}"; do
	rm -rf "${tree:?}/$directory"
	mkdir -p "$tree/$directory"
	cp -R "$directory/." "$tree/$directory"
done
echo "$tree"
