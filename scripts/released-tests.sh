#!/usr/bin/env bash
# scripts/released-tests.sh runs the last release's own examples and tests of the public API against the current code.
# They come from its recording in internal/test/compat, and need no service and no limit in real time.
set -euo pipefail
cd -P "$(dirname "$0")/.."

root=$PWD
exceptions=$root/internal/test/compat/testdata/test-exceptions.txt
work=$(mktemp -d "${TMPDIR:-/tmp}/quern-released-tests.XXXXXX")
trap 'rm -rf "$work"' EXIT

# The tests become a directory of a mirror of this module. They thus share the build cache of the other checks, which do not see them.
ln -s "$root"/* "$work"
mkdir "$work/released"
cd -P "$work/released"
tar -xzf "$root"/internal/test/compat/testdata/releases/*/tests.tar.gz

# An exception gets a name that go test ignores, so it still has to compile.
sed '/^#/d; /^$/d' "$exceptions" | while read -r package name reason; do
	if [[ -z $reason ]] || ! file=$(grep -l "^func $name(" "$package"/*_test.go); then
		echo "$exceptions: \"$package $name\" must be a test of the last release, followed by the wrong result that it expects"
		exit 1
	fi
	sed -i.orig "s/^func $name(/func except$name(/" "$file"
done

if ! go test -vet=off -buildvcs=false -timeout=30m ./... | grep --line-buffered -v '\[no test files\]$'; then
	echo "Programs of the last release would break. Only a test that expects a wrong result may be listed in $exceptions."
	exit 1
fi
