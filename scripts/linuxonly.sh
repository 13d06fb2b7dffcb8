#!/usr/bin/env bash
# scripts/linuxonly.sh TAG lists the tests that go test leaves out silently, because their files are built
# only on Linux. It prints nothing there.
set -euo pipefail
cd "$(dirname "$0")/.."
export LC_ALL=C

tag=$1
system=$(go env GOOS)
[[ $system != linux ]] || exit 0

# testFiles GOOS prints the paths of the test files, relative to the module.
testFiles() {
	local each='{{$.ImportPath}}/{{println .}}'
	GOOS=$1 go list -find -tags="$tag" -f "{{range .TestGoFiles}}$each{{end}}{{range .XTestGoFiles}}$each{{end}}" ./... |
		sed "s,^$(go list -m)/,," | sort
}

echo
echo "Skipped, because they need Linux:"
comm -23 <(testFiles linux) <(testFiles "$system") | while read -r file; do
	sed -nE "s,^func (Test[^(]*)[(]t .*,  $file: \\1,p" "$file"
done
