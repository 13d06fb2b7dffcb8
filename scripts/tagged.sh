#!/usr/bin/env bash
# scripts/tagged.sh TAG PACKAGE… prints the arguments with which go test runs the tests that a build tag
# adds to the packages, without repeating their first tier. The packages with the most such files come
# first, because they take longest.
set -euo pipefail
cd "$(dirname "$0")/.."
export LC_ALL=C

tag=$1
shift

# testFiles GO-LIST-ARGUMENT… prints the paths of the test files, relative to the module.
testFiles() {
	local each='{{$.ImportPath}}/{{println .}}'
	go list -find -f "{{range .TestGoFiles}}$each{{end}}{{range .XTestGoFiles}}$each{{end}}" "$@" | sed "s,^$(go list -m),.," | sort
}

with=$(testFiles -tags="$tag" "$@")
without=$(testFiles "$@")
files=$(comm -23 <(echo "$with") <(echo "$without"))
if [[ -z $files ]]; then
	echo "no test in $* has the tag $tag" >&2
	echo '-run=^$' "$@"
	exit
fi
names=$(xargs sed -nE 's/^func ((Test|Fuzz|Example)[^(]*)\(.*/\1/p' <<<"$files" | sort -u | paste -sd'|' -)
echo "-run=^($names)\$"
sed 's,/[^/]*$,,' <<<"$files" | sort | uniq -c | sort -rn | awk '{ print $2 }'
