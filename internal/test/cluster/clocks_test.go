//go:build long

package cluster

import (
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/clusterproc"
	"github.com/quern-io/quern/internal/test/rig/freeport"
	"github.com/quern-io/quern/internal/test/rig/testservice"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// clockOff is how far a machine's clocks are ahead of the correct time.
type clockOff struct {
	wall time.Duration // the wall clock; affects only the binary that was built with the tag shiftedclock
	boot time.Duration // CLOCK_BOOTTIME, which measures leases
}

// command returns a command that runs a program with these clock offsets.
func (c clockOff) command(t *testing.T, program string, args []string) *exec.Cmd {
	t.Helper()
	if c.boot != 0 {
		args = append([]string{"--time", "--boottime", strconv.Itoa(int(c.boot / time.Second)), "--", program}, args...)
		program = "unshare"
	}
	cmd := exec.CommandContext(t.Context(), program, args...)
	cmd.Env = append(clusterproc.Environ(), "SHIFTED_CLOCK="+c.wall.String())
	return cmd
}

// clockOff starts a node whose clock differs from the database's clock. The node must log the
// difference and must not acquire any shards. It must still forward calls, and exit cleanly on
// SIGTERM.
func (b *badDays) clockOff(t *testing.T, off time.Duration) {
	t.Helper()
	addr := freeport.Addr(t)
	folder := strings.ReplaceAll(t.Name(), "/", "-")
	p := b.startAs(t, clockOff{wall: off}, shifted, folder, "--node", "off"+off.String(), "--listen", addr)
	sign := map[bool]string{true: "-"}[off < 0]
	says := regexp.MustCompile(`clock skew is too large; this node is not accepting shards.*skew=` + sign + `(1h0m|59m59)`)
	until(t, p, func() bool { return says.MatchString(p.Log()) })
	c, err := client.DialWith(soon(t), addr, client.Options{OneNode: true})
	if err != nil {
		t.Fatalf("%v; see %s", err, p.LogFile())
	}
	defer c.Close()
	key := "clock:" + off.String()
	for range 3 {
		op := &handles.Operation{
			Method: invoke.CounterAdd, Key: key, Request: &quernv1.CounterServiceAddRequest{Key: key}, Reply: &quernv1.CounterServiceAddResponse{},
		}
		if err := c.Invoke(soon(t), op); err != nil || op.Origin.Node != "n1" {
			t.Errorf("answered by %+v, %v", op.Origin, err)
		}
	}
	if code, err := p.Stop(soon(t)); code != 0 || err != nil {
		t.Errorf("after SIGTERM it exited with %d, %v; see %s", code, err, p.LogFile())
	}
}

// TestClocksApart checks that no shard gets two owners if the nodes' clocks are an hour apart.
// With the memory store, a node never compares its clock with any other clock, and measures its
// leases only with its own clock.
func TestClocksApart(t *testing.T) {
	apart := []clockOff{{}, {wall: time.Hour}, {wall: -time.Hour}}
	if out, err := (clockOff{boot: time.Hour}).command(t, "true", nil).CombinedOutput(); err != nil {
		t.Logf("there are no namespaces of time here, so all have one CLOCK_BOOTTIME: %v, %s", err, out)
	} else {
		apart[1].boot = time.Hour
		testservice.Used(t, "another CLOCK_BOOTTIME", "namespaces of time")
	}
	w := newTestCluster(t, setting{nodes: 3, consul: true, rate: 1200, program: func(side int, args []string) *exec.Cmd {
		return apart[side-1].command(t, shifted, args)
	}})
	w.all([]event{
		{"SIGSTOP and SIGCONT, clocks an hour apart", takeover, stop},
		{"kill -9 and restart, clocks an hour apart", takeover, killAndRestart},
	})
}
