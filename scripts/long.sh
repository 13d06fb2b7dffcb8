#!/usr/bin/env bash
# scripts/long.sh [-n] [PATTERN] runs the long targets whose names match the regular expression, one
# at a time. It leaves out those that have already passed on the same sources. With -n, it only
# lists the targets. A target fails if its tests take more than ten minutes.
#
#   long/DIR         a package with the tag long
#   long/DIR:TEST    one test of a package whose tests take minutes each
#   race/first:N     a third of the first tier with the race detector
#   race/DIR         a package's system tier with the race detector, also in the nodes that it starts
#   race/DIR:TEST    one long test of a cluster in the same way, without its time limits
#   newest/build     compiles the packages with the newest Go release, for the next three targets
#   newest/first:N   a third of the first tier with that release
#   build/OS:ARCH    compiles Quern and the examples for another platform
set -euo pipefail
cd "$(dirname "$0")/.."

list=
if [[ ${1:-} == -n ]]; then
	list=1
	shift
fi
pattern=${1:-.}

if [[ -n ${QUERN_SEED:-} || $(go env GOFLAGS) =~ -(run|skip|short) ]]; then
	echo "QUERN_SEED or GOFLAGS selects only some tests, so a result would not count; use go test -tags=long" >&2
	exit 2
fi

# The newest release of Go, which the go command downloads.
newest=go1.27.3

# These packages have one target for each test.
divided=" internal/test/cluster internal/test/long "
# This package has one target for each test that only the long tier has, and one for all other tests.
crash=internal/test/crash

# packages PATTERN prints the directories that have a test file that matches.
packages() {
	git grep --untracked -lE "$1" -- '*_test.go' ':!*/testdata/*' | xargs -n1 dirname | sort -u
}

# longOnly DIR prints the tests that need the tag long.
longOnly() {
	grep -lx '//go:build long' "$1"/*_test.go | xargs sed -n 's/^func \(Test[[:alnum:]]*\)(t .*/\1/p'
}

targets() {
	local dir
	for dir in $(packages '^//go:build .*\blong\b|\btier\.(Long|Size)\b|\bseeds\.(One|Each)\b'); do
		if [[ $divided == *" $dir "* ]]; then
			go test -vet=off -tags=long -list='^Test' "./$dir" | sed -n "s,^Test,long/$dir:&,p" || return
		else
			echo "long/$dir"
		fi
	done
	longOnly $crash | sed "s,^,long/$crash:,"
	printf 'race/first:%d\n' 0 1 2
	printf 'race/internal/test/cluster:%s\n' TestShared TestReplicated TestMemory # the faults on each store
	# The checks of the repository run no concurrent code of their own.
	packages '^//go:build .*\bsystem\b' | grep -v '^internal/test/repo/' | sed 's,^,race/,'
	printf 'newest/%s\n' build first:0 first:1 first:2
	printf 'build/%s\n' linux:arm64 linux:386 darwin:arm64 windows:amd64
}

# third N prints every third package, starting with the Nth.
third() {
	go list ./... | awk "NR % 3 == $1"
}

# shipped prints the packages that users compile. The rigs of the tests need Linux.
shipped() {
	go list ./... | grep -Ev '/(internal/test|bench/peers)(/|$)'
}

# run TARGET runs one target. The caller sends the output to $result.log.
run() {
	local name=${1#*/} flags=(-vet=off -count=1 -timeout=10m -v)
	case $1 in
	build/*) shipped | GOOS=${name%:*} GOARCH=${name#*:} CGO_ENABLED=0 xargs go build ;;
	newest/build) GOTOOLCHAIN=$newest go build ./... ;;
	newest/first:*) third "${name#*:}" | GOTOOLCHAIN=$newest xargs scripts/test.sh "${flags[@]}" ;;
	race/first:*) third "${name#*:}" | xargs scripts/test.sh "${flags[@]}" -race ;;
	race/*:*) scripts/test.sh "${flags[@]}" -race -tags=long -run="^${name#*:}\$" "./${name%:*}" ;;
	race/*) scripts/test.sh "${flags[@]}" -race -tags=system "./$name" ;;
	"long/$crash") scripts/test.sh "${flags[@]}" -tags=long -skip="^($(longOnly $crash | paste -sd'|'))\$" "./$name" ;;
	*:*) scripts/test.sh "${flags[@]}" -tags=long -run="^${name#*:}\$" "./${name%:*}" ;;
	*) scripts/test.sh "${flags[@]}" -tags=long,invariants "./$name" ;;
	esac || return
	if [[ $1 == *:Test* ]] && ! grep -q "^--- PASS: ${name#*:} " "$result.log"; then
		echo "the test did not run"
		return 1
	fi
	if [[ $(sources) != "$tree" ]]; then
		echo "the sources have changed during the run"
		return 1
	fi
}

# sources prints the hash of the working tree. It equals the commit's tree if nothing is modified.
sources() {
	local -x GIT_INDEX_FILE=$PWD/.tools/long/index.$$
	git read-tree HEAD
	git add --all
	git write-tree
	rm "$GIT_INDEX_FILE"
}

# inputs TARGET prints a hash of the files that can affect the target. Those are all files except the
# tests of other packages, unless the target runs or reads those tests.
inputs() {
	local name=${1#*/}
	local own="^${name%:*}/[^/]*\$"
	case $name in
	first:* | . | internal/test/repo/*) own=. ;;
	esac
	git ls-tree -r "$tree" | awk -F'\t' -v own="$own" '$2 !~ /_test\.go$/ || $2 ~ own || $2 ~ /testdata\//' |
		git hash-object --stdin | cut -c1-12
}

mkdir -p .tools/long
tree=$(sources)
all=$(targets)
if ! selected=$(grep -E -- "$pattern" <<<"$all"); then
	echo "no long target matches $pattern" >&2
	exit 2
fi

# A test that was skipped for lack of a service must not be recorded as passed.
export QUERN_REQUIRE_SERVICES=1
failed=0
for target in $selected; do
	result=.tools/long/${target//\//_}.$(inputs "$target")
	began=$SECONDS
	if [[ -e $result.passed ]]; then
		echo "passed earlier in $(<"$result.passed") s: $target"
	elif [[ $list ]]; then
		echo "not passed yet: $target"
	elif run "$target" >"$result.log" 2>&1 </dev/null; then
		echo $((SECONDS - began)) >"$result.passed"
		echo "passed in $(<"$result.passed") s: $target"
	else
		failed=1
		echo "FAILED in $((SECONDS - began)) s: $target; see $result.log"
		grep -E -m10 '^ *--- FAIL|^panic: |DATA RACE' "$result.log" || tail "$result.log"
	fi
done
exit "$failed"
