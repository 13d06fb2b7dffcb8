package serving

import (
	"os"
	"path/filepath"
	"testing"
)

func TestDirectoryMayHaveEvidenceOfCrashes(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	if err := os.Mkdir(filepath.Join(dir, "crashes"), 0o750); err != nil {
		t.Fatal(err)
	}
	if _, err := claimDir(dir); err != nil {
		t.Error(err)
	}
}
