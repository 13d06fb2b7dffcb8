package lease_test

import (
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern/cluster/lease"
	"github.com/quern-io/quern/internal/test/rig/scenario"
)

// TestScenarios shows the decisions that node a's machine makes for its only shard, each with its
// time. The delay is 2 s and the margin is 200 ms. A renewal is due every 500 ms, and a retry
// after 100 ms. The scenario files use these commands:
//
//	witness                       the store can report epochs; must be the first command
//	session ID | session lost     a session begins or is lost
//	cluster ID BASE               sets the cluster record
//	want | unwant                 whether the shard is assigned to this node
//	read INDEX LOCK               LOCK is missing, free@INDEX, or held@INDEX by SESSION, optionally
//	                              followed by #EPOCH, of OWNER, clean RECEIVER/HANDOFF, and stale
//	read INDEX omitted            the reading does not include the lock
//	acquired @INDEX|refused|unknown
//	                              the outcome of the acquisition; after @INDEX, a read shows the
//	                              lock, unless the command ends with unread
//	rewritten @INDEX|refused|unknown
//	raised [over EPOCH] | raised refused EPOCH | raised unknown
//	released | released unknown
//	giveup [RECEIVER/HANDOFF]     releases the shard
//	bumped EPOCH                  the runtime has raised the epoch
//	fenced EPOCH KNOWN            the store has rejected a write under EPOCH
//	heard EPOCH                   a peer knows this epoch
//	offered EPOCH HANDOFF         the owner offers the shard
//	gone EPOCH HANDOFF            the owner has given up the offered shard
//	freed LOCK                    the owner reports how it has released the lock
//	renewals found|unanswered     the outcome of renewals from now on; initially found
//	renewals late D               from now on, renewals find the lock held, and their results take D
//	renewed | missing             the result of the oldest unanswered renewal
//	reads repeated|off            whether the last read is repeated every second; initially it is
//	pass D                        time passes, and the machine is woken whenever it asks to be
//	sleep D                       time passes without waking the machine
//
// Only unanswered renewals are printed. Each block ends with the time and with
// whether the shard may be served.
func TestScenarios(t *testing.T) {
	t.Parallel()
	scenario.Test(t, "testdata/*.txt", func(t *testing.T) scenario.Machine {
		t.Helper()
		return newScriptedMachine(t)
	})
}

// scriptedMachine is one machine, along with its requests that have no outcome yet.
type scriptedMachine struct {
	t        *testing.T
	machine  *lease.Machine
	now      time.Duration
	until    time.Duration
	last     *lease.Reading
	readAt   time.Duration
	silent   bool
	held     bool
	renewals []lease.Renew
	// latency is how long the results of renewals take, and late has those that are on their way.
	latency time.Duration
	late    []lateRenewal
	acquire lease.Acquire
	rewrite lease.Rewrite
	raise   lease.Raise
	release lease.Release
	said    strings.Builder
}

// lateRenewal is a renewal whose result arrives at the given time.
type lateRenewal struct {
	lease.Renew

	at time.Duration
}

func newScriptedMachine(t *testing.T) *scriptedMachine {
	t.Helper()
	return &scriptedMachine{t: t, machine: newMachine(t, false)}
}

func newMachine(t *testing.T, witness bool) *lease.Machine {
	t.Helper()
	m, err := lease.New(lease.Config{Shards: 1, Incarnation: "a", Witness: witness})
	if err != nil {
		t.Fatal(err)
	}
	return m
}

// State implements scenario.Machine. It returns the decisions since the last call, followed by the
// state.
func (s *scriptedMachine) State() string {
	defer s.said.Reset()
	return s.said.String() + s.state()
}

func (s *scriptedMachine) state() string {
	if epoch, ok := s.machine.Serves(0, s.now); ok {
		return fmt.Sprintf("  [%v, serves #%d until %v]\n", s.now, epoch, s.until)
	}
	if epoch := s.machine.Confirms(0); epoch != 0 {
		return fmt.Sprintf("  [%v, serves #%d while the store has it]\n", s.now, epoch)
	}
	return fmt.Sprintf("  [%v, does not serve]\n", s.now)
}

// Command implements scenario.Machine.
func (s *scriptedMachine) Command(words []string) string {
	s.command(words)
	return ""
}

func (s *scriptedMachine) command(words []string) {
	m, now := s.machine, s.now
	name, args := words[0], append(words[1:], "", "", "")
	switch name {
	case "witness":
		s.machine = newMachine(s.t, true)
	case "session":
		if args[0] == "lost" {
			args[0] = ""
		}
		s.take(m.SessionBegan(now, args[0]))
	case "cluster":
		s.take(m.Cluster(now, args[0], s.number(args[1])))
	case "want", "unwant":
		s.take(m.Want(now, 0, name == "want"))
	case "read":
		s.read(words[1:])
	case "offered":
		s.take(m.Offered(now, lease.Offer{Epoch: s.number(args[0]), Handoff: args[1]}))
	case "gone":
		s.take(m.GivenUp(now, lease.Offer{Epoch: s.number(args[0]), Handoff: args[1]}))
	case "freed":
		l, _ := s.lock(words[1:])
		s.take(m.Freed(now, 0, l))
	case "heard":
		s.take(m.Heard(now, 0, s.number(args[0])))
	case "bumped":
		s.take(m.EpochBumped(now, 0, s.number(args[0])))
	case "fenced":
		s.take(m.Fenced(now, 0, s.number(args[0]), s.number(args[1])))
	case "giveup":
		to, id, _ := strings.Cut(args[0], "/")
		s.take(m.GiveUp(now, 0, lease.Clean{Receiver: to, Handoff: id}))
	case "renewals":
		s.held = args[0] == "unanswered"
		s.latency, s.late = 0, nil
		if args[0] == "late" {
			s.latency, s.renewals = s.span(args[1]), nil
		}
	case "reads":
		s.silent = args[0] == "off"
	case "pass":
		s.pass(s.span(args[0]))
	case "sleep":
		s.now += s.span(args[0])
	default:
		s.answer(name, args)
	}
}

// answer passes the outcome of a request to the machine.
func (s *scriptedMachine) answer(name string, args []string) {
	m, now := s.machine, s.now
	outcome, index := s.outcome(args[0])
	switch name {
	case "acquired":
		s.take(m.Acquired(now, s.acquire, outcome, index))
		if outcome == lease.Done && args[1] != "unread" {
			a := s.acquire
			s.see(lease.Reading{Index: max(s.last.Index, index), Locks: []lease.Lock{{Index: index, Session: a.Session, Value: a.Value}}})
		}
	case "rewritten":
		s.take(m.Rewritten(now, s.rewrite, outcome, index))
	case "released":
		s.take(m.Released(now, s.release))
	case "raised":
		var storeEpoch uint64
		if args[1] != "" {
			storeEpoch = s.number(args[1])
		}
		s.take(m.Raised(now, s.raise, outcome, storeEpoch))
	case "renewed", "missing":
		if len(s.renewals) == 0 {
			s.t.Fatal("no renewal is under way")
		}
		p := s.renewals[0]
		s.renewals = s.renewals[1:]
		var missing []uint32
		if name == "missing" {
			missing = []uint32{0}
		}
		s.take(m.Renewed(now, p, missing))
	default:
		s.t.Fatalf("no command %q", name)
	}
}

func (s *scriptedMachine) outcome(word string) (lease.Outcome, uint64) {
	switch {
	case word == "refused":
		return lease.Refused, 0
	case word == "unknown":
		return lease.Unknown, 0
	case strings.HasPrefix(word, "@"):
		return lease.Done, s.number(word[1:])
	default:
		return lease.Done, 0
	}
}

func (s *scriptedMachine) read(words []string) {
	if words[1] == "omitted" {
		s.see(lease.Reading{Index: s.number(words[0]), Omitted: []bool{true}})
		return
	}
	l, stale := s.lock(words[1:])
	s.see(lease.Reading{Index: s.number(words[0]), Stale: stale, Locks: []lease.Lock{l}})
}

func (s *scriptedMachine) lock(words []string) (l lease.Lock, stale bool) {
	kind, index, _ := strings.Cut(words[0], "@")
	if kind != "missing" {
		l.Index = s.number(index)
	}
	for i := 1; i < len(words); i++ {
		next := func() string { i++; return words[i] }
		switch word := words[i]; word {
		case "stale":
			stale = true
		case "by":
			l.Session = next()
		case "of":
			l.Value.Owner = next()
		case "clean":
			l.Value.Clean.Receiver, l.Value.Clean.Handoff, _ = strings.Cut(next(), "/")
		default:
			l.Value.Epoch = s.number(strings.TrimPrefix(word, "#"))
		}
	}
	return l, stale
}

func (s *scriptedMachine) see(r lease.Reading) {
	if !r.Stale {
		s.last, s.readAt = &r, s.now
	}
	s.take(s.machine.Read(s.now, r))
}

// pass lets time pass, waking the machine and repeating reads as the controller would.
func (s *scriptedMachine) pass(d time.Duration) {
	for end := s.now + d; s.now < end; {
		wake := min(end, s.machine.Wake())
		if len(s.late) > 0 {
			wake = min(wake, s.late[0].at)
		}
		again := s.last != nil && !s.silent && s.readAt+time.Second <= wake
		if again {
			wake = s.readAt + time.Second
		}
		s.now = max(s.now, wake)
		if again {
			s.readAt = s.now
			s.take(s.machine.Read(s.now, *s.last))
		}
		for len(s.late) > 0 && s.late[0].at <= s.now {
			p := s.late[0].Renew
			s.late = s.late[1:]
			s.take(s.machine.Renewed(s.now, p, nil))
		}
		s.take(s.machine.Clock(s.now))
		if wake := s.machine.Wake(); wake <= s.now {
			s.t.Fatalf("at %v, after all was done, it wants to be told the time at %v", s.now, wake)
		}
	}
}

// take records decisions and prints them.
func (s *scriptedMachine) take(decisions []lease.Decision) {
	say := func(format string, args ...any) {
		fmt.Fprintf(&s.said, "%v %s\n", s.now, fmt.Sprintf(format, args...))
	}
	for _, d := range decisions {
		switch d := d.(type) {
		case lease.Create:
			say("create")
		case lease.Acquire:
			s.acquire = d
			say("acquire #%d under @%d", d.Value.Epoch, d.Index)
		case lease.Renew:
			switch {
			case s.held:
				s.renewals = append(s.renewals, d)
				say("renew by %v%s", d.By, map[bool]string{true: " or later"}[d.LateCounts])
			case s.latency > 0:
				s.late = append(s.late, lateRenewal{d, s.now + s.latency})
			default:
				s.take(s.machine.Renewed(s.now, d, nil))
			}
		case lease.Rewrite:
			s.rewrite = d
			say("rewrite #%d under @%d", d.Value.Epoch, d.Index)
		case lease.Raise:
			s.raise = d
			if d.Epoch == 0 {
				say("read the store's epoch")
				continue
			}
			say("raise #%d%s", d.Epoch, map[bool]string{true: fmt.Sprintf(" from #%d", d.From)}[d.From != 0])
		case lease.Serve:
			s.until = d.Until
			say("serve #%d until %v, %s", d.Epoch, d.Until, inherits(d.Inherit))
		case lease.Extend:
			s.until = d.Until
			if s.held {
				say("extend until %v", d.Until)
			}
		case lease.Confirm:
			say("confirm #%d: %v", d.Epoch, d.Reason)
		case lease.Stop:
			say("stop #%d: %v", d.Epoch, d.Reason)
		case lease.Release:
			s.release = d
			say("release #%d under @%d%s", d.Value.Epoch, d.Index, map[bool]string{true: fmt.Sprintf(" clean %v", d.Value.Clean)}[d.Value.Clean != lease.Clean{}])
		}
	}
}

// inherits describes the states that an owner may start from.
func inherits(i lease.Inherit) string {
	var from []string
	if i.Keep {
		from = append(from, "its memory")
	}
	if i.Handoff != "" {
		from = append(from, "the copy of "+i.Handoff)
	}
	switch {
	case i.Replaces == 0 && i.Known == 0:
		from = append(from, "any states")
	case i.Replaces == 0:
		from = append(from, fmt.Sprintf("states of #%d or higher", i.Known))
	case i.Loads(i.Replaces):
		from = append(from, fmt.Sprintf("states of #%d", i.Replaces))
	}
	if len(from) == 0 {
		return "empty"
	}
	return "with " + strings.Join(from, " or ")
}

func (s *scriptedMachine) span(word string) time.Duration {
	d, err := time.ParseDuration(word)
	if err != nil {
		s.t.Fatal(err)
	}
	return d
}

func (s *scriptedMachine) number(word string) uint64 {
	n, err := strconv.ParseUint(word, 10, 64)
	if err != nil {
		s.t.Fatal(err)
	}
	return n
}
