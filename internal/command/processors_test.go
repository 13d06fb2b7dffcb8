package command

import (
	"testing"

	"github.com/quern-io/quern/bench"
)

func TestALoadLeavesANodeOnThisMachineItsProcessors(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		target    string
		all, want int
	}{
		{"127.0.0.1:7411", 8, 4},
		{"[::1]:7411", 8, 4},
		{"localhost:7411", 8, 4},
		{":7411", 8, 4},
		{"10.0.0.1:7411, 127.0.0.2:7411", 8, 4},
		{"127.0.0.1:7411", 1, 1},
		{"10.0.0.1:7411", 8, 8},
		{"node.example:7411", 8, 8},
		{bench.Embedded, 8, 8},
	} {
		if got := loadProcessors(tt.target, tt.all); got != tt.want {
			t.Errorf("%s: %d of %d processors, want %d", tt.target, got, tt.all, tt.want)
		}
	}
}
