#!/usr/bin/env bash
# scripts/long.sh [-n] [PATTERN] runs the long targets whose names match the regular expression, and
# prints the time of each. With -n, it only lists them, with the commit on which each has last passed.
# The logs are in .tools/long.
#
#   long/DIR       a package with the tag long
#   seeds          the other packages that have randomized tests, with fresh seeds
#   race/DIR       a package's system tier with the race detector, also in the nodes that it starts
#   race/first     the first tier of the concurrent packages that `make test-all` runs without the detector
#   build/OS:ARCH  compiles Quern and the examples for another platform
set -euo pipefail
cd "$(dirname "$0")/.."

list=
if [[ ${1:-} == -n ]]; then
	list=1
	shift
fi
pattern=${1:-.}
logs=.tools/long

# These targets run processes in real time, and often wait. The others run beside them at a lower priority.
waiting='/(internal/test/(cluster|console|crash|e2e|kubernetes|long|web)|examples/.*|cluster/consul|storage/postgres)$'
# This matches the test files that the tag long adds or enlarges.
longFile='^//go:build long|\btier\.Size\b'

# packages PATTERN prints the directories that have a test file that matches.
packages() {
	git grep --untracked -lE "$1" -- '*_test.go' ':!*/testdata/*' ':!internal/test/smoke' | xargs -n1 dirname | sort -u
}

targets() {
	packages "$longFile" | sed 's,^,long/,'
	echo seeds
	printf 'race/%s\n' first cluster/consul storage/{embedded,postgres,replicated} internal/test/{cluster,crash,e2e,sim}
	printf 'build/%s\n' linux:{arm64,386} darwin:arm64 windows:amd64
}

# longTests DIR prints a pattern for the tests in those files. A helper may pass a size on to other files,
# so a package with sizes runs all of its tests, except storage/postgres, whose other tests take minutes.
longTests() {
	if [[ $1 != storage/postgres ]] && grep -q '\btier\.Size\b' "$1"/*_test.go; then
		echo .
	else
		grep -lE "$longFile" "$1"/*_test.go | xargs sed -n 's/^func \(Test[[:alnum:]_]*\)(t .*/^\1$/p' | paste -sd'|'
	fi
}

# run TARGET runs one target.
run() {
	local name=${1#*/} test=(scripts/test.sh -vet=off -count=1 -parallel=3 -timeout=1h -v)
	case $1 in
	long/*)
		# GOFLAGS adds the invariants to the programs that the tests build.
		if [[ -f $name/go.mod ]]; then # no other target runs the tests of a separate module; -C must be the first flag
			GOFLAGS="$(go env GOFLAGS) -tags=invariants" "${test[0]}" -C "$name" "${test[@]:1}" -tags=long,invariants .
		else # `make sim` runs TestFreshSeeds
			GOFLAGS="$(go env GOFLAGS) -tags=invariants" \
				"${test[@]}" -tags=long,invariants -run="$(longTests "$name")" -skip='^TestFreshSeeds$' "./$name"
		fi
		;;
	seeds)
		comm -23 <(packages '\bseeds\.(One|Each)\b') <(packages "$longFile") | sed 's,^,./,' |
			GOFLAGS="$(go env GOFLAGS) -tags=invariants" xargs "${test[@]}" -tags=long,invariants
		;;
	race/first)
		"${test[@]}" -race . ./handles ./workflow ./internal/node/... ./internal/test/{data,txn} \
			./internal/{security/access,security/certs,kind/fanout,kind/locals,sys/linger,observe/tracing,transfer}
		;;
	race/*) "${test[@]}" -race -tags=system -parallel=2 "./$name" ;;
	build/*) # The rigs of the tests need Linux. Nothing runs this code, so it need not be optimized.
		go list ./... | grep -Ev '/(internal/test|bench/peers)(/|$)' |
			GOOS=${name%:*} GOARCH=${name#*:} CGO_ENABLED=0 xargs go build -gcflags='all=-N -l -dwarf=false'
		;;
	esac
}

# lane runs the targets on its input one at a time, and fails if any of them fails.
lane() {
	local target file commit took failed=0 TIMEFORMAT='%0R s (CPU: %0U s user, %0S s system)'
	while read -r target; do
		file=$logs/${target//\//_}
		commit=$(git describe --always --dirty)
		if took=$({ time run "$target" >"$file.log" 2>&1 </dev/null; } 2>&1); then
			echo "$target: passed on $commit in $took" | tee "$file.passed"
		else
			failed=1
			echo "$target: FAILED in $took; see $file.log"
			grep -E -m10 '^ *--- FAIL|^panic: |DATA RACE' "$file.log" || tail "$file.log"
		fi
	done
	return "$failed"
}

if ! selected=$(targets | grep -E -- "$pattern"); then
	echo "no long target matches $pattern" >&2
	exit 2
fi
if [[ $list ]]; then
	for target in $selected; do
		cat "$logs/${target//\//_}.passed" 2>/dev/null || echo "$target: has not passed yet"
	done
	exit
fi
if [[ -n ${QUERN_SEED:-} || $(go env GOFLAGS) =~ -(run|skip|short) ]]; then
	echo "QUERN_SEED or GOFLAGS selects only some tests, so a result would not count; use go test -tags=long" >&2
	exit 2
fi

# A test that lacks a service must not count as passed.
export QUERN_REQUIRE_SERVICES=1
mkdir -p $logs
echo "Running $(wc -l <<<"$selected") long targets; the logs are in $logs."
if [[ $selected == long/* ]]; then
	go build -tags=invariants -o /dev/null ./cmd/quern # or both lanes would compile the same packages
fi
# A pipeline runs both lanes at once. Unlike a background job, it stops at Ctrl-C.
result=passed
{
	lane < <(grep -E "$waiting" <<<"$selected") >&3 | {
		renice -n 10 -p "$BASHPID" >/dev/null || true # the priority may be lower already
		lane < <(grep -Ev "$waiting" <<<"$selected")
	}
} 3>&1 || result=FAILED
echo "total: $result in $SECONDS s"
[[ $result == passed ]]
