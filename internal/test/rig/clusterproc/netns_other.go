//go:build !linux

package clusterproc

import "errors"

var errNamespaces = errors.New("clusterproc: network namespaces require Linux")

// Entered always returns false on this platform.
func Entered() bool { return false }

// Enter is not supported on this platform.
func Enter(...string) (int, error) { return 0, errNamespaces }

// Begin is not supported on this platform.
func Begin() error { return errNamespaces }

// Namespaces is not supported on this platform.
func Namespaces(int) (Network, error) { return nil, errNamespaces }

// NewRouter is not supported on this platform.
func NewRouter(int) (Router, error) { return nil, errNamespaces }
