#!/usr/bin/env bash
# scripts/seaweedfs.sh provides SeaweedFS, the S3 server for the backup tests. If weed is not on
# PATH, it installs conda-forge's package into .tools/seaweedfs with micromamba.
set -uo pipefail
. "$(dirname "$0")/debian.sh"

if command -v weed >/dev/null; then
	echo "seaweedfs: $(weed version 2>/dev/null | head -1) on PATH"
	exit 0
fi
if [[ ! -x .tools/seaweedfs/usr/bin/weed ]]; then
	command -v micromamba >/dev/null || unavailable seaweedfs "weed is not on PATH, and micromamba is not installed"
	work=$PWD/.tools/conda-seaweedfs
	rm -rf "$work"
	mkdir -p "$work/root"
	MAMBA_ROOT_PREFIX=$work/mamba micromamba create --yes --quiet --prefix "$work/root/usr" --override-channels --channel conda-forge seaweedfs=4.18 >/dev/null ||
		unavailable seaweedfs "micromamba could not install it"
	# Rename last, so that an interrupted run leaves no directory that looks complete.
	rm -rf .tools/seaweedfs
	mv "$work/root" .tools/seaweedfs
	rm -rf "$work"
fi
echo "seaweedfs: in .tools/seaweedfs"
