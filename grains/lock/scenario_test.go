package lock_test

import (
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern/internal/test/rig/scenario"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// TestLockScenarios runs the scenario files in testdata/lock. They use these commands:
//
//	acquire OWNER [ttl=10s] [wait=0s] [shared] [permits=N] [run=N]
//	renew TOKEN [ttl=10s]
//	release TOKEN|OWNER
//	force REASON
//	cancel OWNER    cancel the owner's parked call
//	pass D          advance the clock
//	deaf OWNER…     from now on, do not resume these owners' calls when they are woken
//	reload          reload the lock from its record and drop all parked calls
//
// Each command prints its own result and then, indented, the results of any parked calls that the
// command completed. Each block ends with the holders, their remaining leases, and the waiters.
func TestLockScenarios(t *testing.T) {
	t.Parallel()
	scenario.Test(t, "testdata/lock/*.txt", func(t *testing.T) scenario.Machine {
		t.Helper()
		m := &lockMachine{t: t, lockSim: newLockSim(t)}
		m.onResult = func(owner string, a *quernv1.LockServiceAcquireResponse, err error) {
			fmt.Fprintf(&m.late, "  %s: %s\n", owner, toldAcquire(a, err))
		}
		return m
	})
}

// lockMachine implements scenario.Machine.
type lockMachine struct {
	*lockSim

	t    *testing.T
	late strings.Builder // results of calls that had been parked
}

func (m *lockMachine) Command(words []string) string {
	defer m.late.Reset()
	return lockCommand(m.t, m.lockSim, words) + m.late.String()
}

func (m *lockMachine) State() string { return m.String() + "\n" }

// lockCommand runs one line of a scenario and returns the command's own output.
func lockCommand(t *testing.T, s *lockSim, words []string) string {
	t.Helper()
	name, args := words[0], words[1:]
	say := func(line string) string { return strings.Join(words[:min(2, len(words))], " ") + ": " + line + "\n" }
	switch name {
	case "acquire":
		a := &quernv1.LockServiceAcquireResponse{}
		err := s.call(parseAcquire(t, args), a)
		return fmt.Sprintf("%s: %s\n", args[0], toldAcquire(a, err))
	case "renew":
		a := &quernv1.LockServiceRenewResponse{}
		q := parseAcquire(t, args)
		err := s.call(&quernv1.LockServiceRenewRequest{Token: number(t, args[0]), Ttl: q.GetTtl()}, a)
		return say(formatResult(err, "%s has it for %v", a.GetOwner(), a.GetTtl().AsDuration()))
	case "release":
		q := &quernv1.LockServiceReleaseRequest{}
		if token, err := strconv.ParseUint(args[0], 10, 64); err == nil {
			q.Token = token
		} else {
			q.Owner = args[0]
		}
		a := &quernv1.LockServiceReleaseResponse{}
		err := s.call(q, a)
		return say(formatResult(err, "%s had it", a.GetOwner()))
	case "force":
		a := &quernv1.LockServiceForceReleaseResponse{}
		err := s.call(&quernv1.LockServiceForceReleaseRequest{Reason: strings.Join(args, " ")}, a)
		return "force: " + formatResult(err, "%d ended", a.GetReleased()) + "\n"
	case "cancel":
		s.cancel(args[0])
	case "pass":
		s.advance(span(t, args[0]))
	case "deaf":
		for _, owner := range args {
			s.deaf[owner] = true
		}
	case "reload":
		s.reload()
	default:
		t.Fatalf("no command %q", name)
	}
	return ""
}

func parseAcquire(t *testing.T, args []string) *quernv1.LockServiceAcquireRequest {
	t.Helper()
	q := &quernv1.LockServiceAcquireRequest{Key: "k", Owner: args[0], Ttl: seconds(10 * time.Second)}
	for _, arg := range args[1:] {
		name, value, _ := strings.Cut(arg, "=")
		switch name {
		case "ttl":
			q.Ttl = seconds(span(t, value))
		case "wait":
			q.Wait = seconds(span(t, value))
		case "shared":
			q.Shared = true
		case "permits":
			q.Permits = uint32(number(t, value))
		case "run":
			q.Run = number(t, value)
		default:
			t.Fatalf("no option %q", arg)
		}
	}
	return q
}

func span(t *testing.T, s string) time.Duration {
	t.Helper()
	d, err := time.ParseDuration(s)
	if err != nil {
		t.Fatal(err)
	}
	return d
}

func number(t *testing.T, s string) uint64 {
	t.Helper()
	n, err := strconv.ParseUint(s, 10, 64)
	if err != nil {
		t.Fatal(err)
	}
	return n
}
