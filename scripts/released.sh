#!/usr/bin/env bash
# scripts/released.sh REF adds a release to the records in internal/test/compat. It builds the
# release from REF, a tag or a commit, and runs it to write the test data. It needs Consul, a
# PostgreSQL server, pg_dump and SeaweedFS.
set -euo pipefail
cd "$(dirname "$0")/.."

ref=${1:?usage: make released REF=TAG-OR-COMMIT}
notes=internal/test/compat/testdata/notes
RELEASED_TREE=$(scripts/tree.sh "$ref" $notes)
RELEASED_NAME=$(git rev-parse --short=8 "$ref^{commit}")
[[ ! -d internal/test/compat/testdata/releases/${RELEASED_NAME:0:7} ]] || RELEASED_NAME=${RELEASED_NAME:0:7}
if git show-ref --verify --quiet "refs/tags/$ref"; then
	RELEASED_NAME=${ref//[^a-zA-Z0-9.]/-}
fi
work=$(mktemp -d "${TMPDIR:-/tmp}/quern-released.XXXXXX")
export RELEASED_TREE RELEASED_NAME RELEASED_QUERN=$work/quern RELEASED_WRITER=$work/writer

# If the recording fails, the previous recording of the same release is restored.
files=("internal/test/compat/testdata/releases/$RELEASED_NAME" "internal/test/compat/api_${RELEASED_NAME}_test.go")
finish() {
	local code=$? file
	for file in "${files[@]}"; do
		if ((code != 0)); then
			rm -rf "$file"
			[[ ! -e $work/${file##*/} ]] || mv "$work/${file##*/}" "$file"
		fi
	done
	rm -rf "$work"
}
for file in "${files[@]}"; do
	[[ ! -e $file ]] || mv "$file" "$work"
done
trap finish EXIT
trap 'exit 1' INT TERM

writer=$notes/latest
[[ -f $RELEASED_TREE/grains/index.go ]] || writer=$notes/full # the third release has no indexes or transactions
[[ -f $RELEASED_TREE/grains/task.go ]] || writer=$notes # the second release has no collections or tasks
[[ -d $RELEASED_TREE/serve ]] || writer=cmd/quern # the first release has no user kinds
go build -C "$RELEASED_TREE" -buildvcs=false -o "$RELEASED_QUERN" ./cmd/quern
go build -C "$RELEASED_TREE" -buildvcs=false -tags=shiftedclock -o "$RELEASED_WRITER" "./$writer"

mkdir -p "${files[0]}"
.tools/bin/buf build "$RELEASED_TREE/proto" --exclude-source-info -o "${files[0]}/proto.binpb"
scripts/apidiff.sh record "$RELEASED_TREE" "${files[0]}"
QUERN_REQUIRE_SERVICES=1 go test -vet=off -count=1 -tags=system,released -run=TestRecord ./internal/test/compat
