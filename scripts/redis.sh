#!/usr/bin/env bash
# scripts/redis.sh provides redis-server for the benchmarks. If it is not on
# PATH, it unpacks Debian's packages into .tools/redis.
set -uo pipefail
. "$(dirname "$0")/debian.sh"

if command -v redis-server >/dev/null; then
	echo "redis: $(redis-server --version | grep -oE 'v=[^ ]+') on PATH"
	exit 0
fi
[[ -x .tools/redis/usr/bin/redis-server ]] || unpack redis redis-server redis-tools
echo "redis: in .tools/redis"
