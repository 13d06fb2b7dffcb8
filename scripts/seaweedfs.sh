#!/usr/bin/env bash
# scripts/seaweedfs.sh provides SeaweedFS, the S3 server for the backup tests. If weed is not on
# PATH, it installs conda-forge's package into .tools/seaweedfs with micromamba.
set -uo pipefail
. "$(dirname "$0")/debian.sh"

if command -v weed >/dev/null; then
	echo "seaweedfs: $(weed version 2>/dev/null | head -1) on PATH"
	exit 0
fi
[[ -x .tools/seaweedfs/usr/bin/weed ]] || forge seaweedfs seaweedfs=4.18
echo "seaweedfs: in .tools/seaweedfs"
