#!/usr/bin/env bash
# scripts/kubernetes.sh provides Kubernetes' control plane and kubectl for the test of the manifest. If
# they are not on PATH, it installs conda-forge's packages into .tools/kubernetes with micromamba.
set -uo pipefail
. "$(dirname "$0")/debian.sh"

if hash kube-apiserver kube-controller-manager kubectl etcd 2>/dev/null; then
	echo "kubernetes: $(kube-apiserver --version) on PATH"
	exit 0
fi
[[ -x .tools/kubernetes/usr/bin/kube-apiserver ]] || forge kubernetes kubernetes-server=1.34 kubernetes-client=1.34 etcd
echo "kubernetes: in .tools/kubernetes"
