// Package kubernetes tests the manifest that "quern new" writes, and its page of the manual, without a
// kubelet. A real API server checks the objects. The pods' containers run as processes, each pod in a network
// namespace of its own. The tests have the tag long, and need root.
package kubernetes
