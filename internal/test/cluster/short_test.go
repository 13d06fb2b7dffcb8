//go:build !long

package cluster

import "time"

const (
	// Each fault lasts this long.
	fault = 8 * time.Second
	// long is true if the tests run at full length and have the machine to themselves.
	long = false
	// The load is reduced by this factor.
	less = 4
)
