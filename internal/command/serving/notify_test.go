package serving

import (
	"net"
	"path/filepath"
	"testing"
	"time"
)

// TestServeTellsSystemd checks the notifications that a unit with Type=notify waits for. The unit's own timeout must not
// cut a longer drain short.
func TestServeTellsSystemd(t *testing.T) {
	clearEnv(t)
	socket := filepath.Join(t.TempDir(), "notify")
	systemd, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: socket, Net: "unixgram"})
	if err != nil {
		t.Fatal(err)
	}
	defer systemd.Close()
	t.Setenv("NOTIFY_SOCKET", socket)
	if got := newFake().try(t, "--store", "memory", "--drain-timeout", "5m"); got.code != 0 {
		t.Fatal(got)
	}
	if err := systemd.SetReadDeadline(time.Now().Add(time.Minute)); err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{"READY=1", "STOPPING=1", "EXTEND_TIMEOUT_USEC=310000000"} {
		text := make([]byte, 100)
		n, err := systemd.Read(text)
		if err != nil || string(text[:n]) != want {
			t.Errorf("%q, %v, want %s", text[:n], err, want)
		}
	}
	t.Setenv("NOTIFY_SOCKET", socket+"-gone")
	if got := newFake().try(t, "--store", "memory"); got.code != 0 {
		t.Errorf("without systemd: %v", got)
	}
}
