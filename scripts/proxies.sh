#!/usr/bin/env bash
# scripts/proxies.sh unpacks Debian's nginx and HAProxy into .tools/proxies, for the test of their
# configurations in deploy.
set -uo pipefail
. "$(dirname "$0")/debian.sh"

[[ -d .tools/proxies ]] || unpack proxies nginx haproxy
echo "proxies: in .tools/proxies"
