//go:build !system && !long

package command

import (
	"testing"

	"go.uber.org/goleak"
)

func TestMain(m *testing.M) {
	clearEnv()
	goleak.VerifyTestMain(m)
}
