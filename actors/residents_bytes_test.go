package actors

import "testing"

func TestShortSize(t *testing.T) {
	t.Parallel()
	for n := 0; n < 1<<30; n += 1 + n/3000 {
		if got := shorten(n).bytes(); got > int64(n) || int64(n)-got > int64(n)/1000 || n < 2<<10 && got != int64(n) {
			t.Fatalf("%d bytes became %d", n, got)
		}
	}
}
