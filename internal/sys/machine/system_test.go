package machine

import (
	"errors"
	"io/fs"
	"strings"
	"testing"
)

func TestOnlyWindowsGetsAdvice(t *testing.T) {
	for system, want := range map[string]bool{"windows": true, "linux": false, "darwin": false} {
		err := advise(fs.ErrPermission, system)
		if !errors.Is(err, fs.ErrPermission) || strings.Contains(err.Error(), "WSL 2") != want {
			t.Errorf("%s: got %v", system, err)
		}
	}
}
