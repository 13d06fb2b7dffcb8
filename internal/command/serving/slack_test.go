package serving

import (
	"os"
	"testing"
	"testing/fstest"
	"time"
)

func TestOnlyLargeTablesShortenTheSlack(t *testing.T) {
	t.Parallel()
	file := &fstest.MapFile{Data: make([]byte, 100)}
	data := fstest.MapFS{"states/1.sst": file, "states/2.sst": file, "backups/1/states/1.sst": file}
	for memory, want := range map[uint64]time.Duration{0: cachedSlack, 300: uncachedSlack, 400: cachedSlack} {
		if got := timerSlack(data, memory); got != want {
			t.Errorf("with %d bytes of memory, the slack is %v, want %v", memory, got, want)
		}
	}
	if got := timerSlack(os.DirFS(""), 1); got != cachedSlack {
		t.Errorf("without a data directory, the slack is %v", got)
	}
}
