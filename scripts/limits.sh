#!/usr/bin/env bash
# scripts/limits.sh [-n] [PATTERN [TEST-FLAG…]] checks the limits on times and rates, and needs an idle machine.
# It runs the parts whose names match the regular expression, and prints the result of each. With -n, it only
# lists them, with the commit on which each has last passed. The logs are in .tools/limits.
#
#   DIR/TestName       a test that the package's BenchmarkLimits names
#   DIR/BenchmarkName  another benchmark that uses internal/test/rig/figure
#
# If LANES is set, so many of the tests that call t.Parallel run at once. They mostly wait.
set -euo pipefail
cd "$(dirname "$0")/.."

list=
if [[ ${1:-} == -n ]]; then
	list=1
	shift
fi
pattern=${1:-.}
flags=("${@:2}")
logs=$PWD/.tools/limits

parts() {
	git grep --untracked -l '/rig/figure"$' -- '*_test.go' | xargs awk '
		/^func / { name = $2; sub(/\(.*/, "", name); dir = FILENAME; sub(/[^\/]*$/, "", dir) }
		name == "BenchmarkLimits" { for (i = split($0, words, "\""); i > 0; i--) if (words[i] ~ /^Test/) print dir words[i] }
		name ~ /^Benchmark/ && /figure\.(At|Within)/ { print dir name }' | sort -u
}

# run PART runs one part, and prints its result.
run() {
	local dir=${1%/*} name=${1##*/} file=$logs/${1//\//_} began=$SECONDS
	local selection=(-test.run="^$name\$" -test.parallel=1 -figures)
	if [[ $name == Benchmark* ]]; then
		selection=(-test.run='^$' -test.bench="^$name\$" -test.benchtime=1x)
	fi
	# The nodes must tune their garbage collectors, as in production. A part that skips logs no figure.
	if (cd "$dir" && GOGC= "$logs/${dir//\//_}.test" -test.v -test.timeout=2h "${selection[@]}" "${flags[@]}") >"$file.log" 2>&1 </dev/null &&
		grep -q 'figure: ' "$file.log"; then
		echo "$1: passed on $commit in $((SECONDS - began)) s" | tee "$file.passed"
	else
		echo "$1" >>"$failed"
		echo "$1: FAILED in $((SECONDS - began)) s; see $file.log"
		grep -E -m10 ' the limit of |^ *--- (FAIL|SKIP)|^panic: ' "$file.log" || tail "$file.log"
	fi
}

# waits PART succeeds if the part is a parallel test.
waits() {
	[[ $(grep -h -A1 "^func ${1##*/}(" "${1%/*}"/*_test.go) == *'t.Parallel()' ]]
}

if ! selected=$(parts | grep -E -- "$pattern"); then
	echo "no part matches $pattern" >&2
	exit 2
fi
if [[ $list ]]; then
	for part in $selected; do
		cat "$logs/${part//\//_}.passed" 2>/dev/null || echo "$part: has not passed yet"
	done
	exit
fi

mkdir -p "$logs"
commit=$(git describe --always --dirty)
failed=$logs/failed
rm -f "$failed"
export QUERN_REQUIRE_SERVICES=1 QUERN_TEST_BINARY=$logs/quern

# Compiling would distort the figures, so it comes first.
echo "Building for $(wc -l <<<"$selected") parts; the logs are in $logs."
go build -buildvcs=false -o "$QUERN_TEST_BINARY" ./cmd/quern
for dir in $(xargs -n1 dirname <<<"$selected" | sort -u); do
	case $dir in
	*/console | */web) scripts/fetch.sh chromium ;;
	*/kubernetes) scripts/fetch.sh kubernetes ;;
	esac
	go test -c -vet=off -tags=system,long -o "$logs/${dir//\//_}.test" "./$dir"
done

for part in $selected; do
	if waits "$part"; then
		while (($(jobs -pr | wc -l) >= ${LANES:-1})); do
			wait -n || true
		done
		(
			trap - INT # or a background job would ignore Ctrl-C
			run "$part"
		) &
	fi
done
wait
for part in $selected; do
	waits "$part" || run "$part"
done

if [[ -s $failed ]]; then
	echo "total: FAILED in $SECONDS s; to repeat those parts alone, run: make limits ONLY='($(paste -sd'|' "$failed"))\$'"
	exit 1
fi
echo "total: passed in $SECONDS s"
