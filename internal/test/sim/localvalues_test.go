package sim_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/grains"
)

// localValues is the workload for local values. A value must never be closed twice, or while it is
// in use. A grain must not open a second value while it has an unused one. In the end, every value
// must be closed.
type localValues struct {
	world *world

	mu     sync.Mutex // guards the fields below, and the fields of every line
	opens  int
	unshut map[*line]bool // the lines whose close function has not been called
}

const modemKeys = 6

// A line is a local value.
type line struct {
	lineOwner

	users  int
	usedAt time.Time
}

// lineOwner identifies the grain and the process that a line belongs to. A permanent line stays
// open in an idle grain, so only an eviction, a deletion, a move or a stop closes it.
type lineOwner struct {
	process   *process
	key       string
	permanent bool
}

// talk is the request of a handler or task that uses a line.
type talk struct {
	Takes              time.Duration
	Permanent, Discard bool
}

var (
	talkSlowly  = grains.Write[talk, none]("Modem", "Talk")
	startTalks  = grains.Write[talk, none]("Modem", "Start")
	talkTask    = grains.NewTask[talk, none]("Modem", "Talk")
	deleteModem = grains.Write[none, none]("Modem", "Delete")
)

// kind returns the kind Modem for one process.
func (m *localValues) kind(p *process) *grains.Kind {
	local := func(permanent bool) grains.Local[*line] {
		return grains.NewLocal(func(_ context.Context, key string) (*line, error) {
			return m.open(lineOwner{p, key, permanent})
		}, m.close)
	}
	lines := map[bool]grains.Local[*line]{false: local(false).IdleFor(time.Second), true: local(true).IdleFor(-1)}
	use := func(t grains.IOTurn, in talk) (none, error) {
		l, err := lines[in.Permanent].Of(t)
		if err != nil {
			return none{}, err
		}
		m.addUser(l, lineOwner{p, t.Key(), in.Permanent}, 1)
		pass(in.Takes) // ignores the context, so that the line is in use when its grain moves
		m.addUser(l, l.lineOwner, -1)
		if in.Discard {
			lines[in.Permanent].Discard(t)
		}
		return none{}, nil
	}
	return grains.New("Modem",
		grains.OnWrite(talkSlowly, func(_ *none, t *grains.SlowTurn, in talk) (none, error) { return use(t, in) }),
		grains.OnWrite(startTalks, func(_ *none, t *grains.Turn, in talk) (none, error) {
			for _, name := range []string{"first", "second"} { // each task replaces any earlier task with the same name
				talkTask.Start(t, in, grains.Named(name), grains.Attempts(2))
			}
			return none{}, nil
		}),
		grains.OnTask(talkTask, func(t *grains.TaskTurn, in talk) (none, error) { return use(t, in) },
			func(*none, *grains.Turn, grains.Result[talk, none]) error { return nil }),
		grains.OnWrite(deleteModem, func(_ *none, t *grains.Turn, _ none) (none, error) {
			t.DeleteAndCancel()
			return none{}, nil
		}))
}

func (m *localValues) open(owner lineOwner) (*line, error) {
	m.mu.Lock()
	m.opens++
	fails := m.opens%7 == 0
	for l := range m.unshut {
		if l.lineOwner == owner && l.users == 0 && l.usedAt.Before(time.Now()) {
			m.world.violate("%s opens a second line for %s, although the first is unused and not closed", owner.process.name, owner.key)
		}
	}
	m.mu.Unlock()
	pass(30 * time.Millisecond)
	if fails {
		return nil, errors.New("no dial tone")
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	l := &line{lineOwner: owner, usedAt: time.Now()}
	if m.unshut == nil {
		m.unshut = make(map[*line]bool)
	}
	m.unshut[l] = true
	return l, nil
}

func (m *localValues) close(l *line) {
	defer pass(50 * time.Millisecond)
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.unshut[l] || l.users > 0 {
		m.world.violate("%s closes a line of %s that has %d users; closed before: %v", l.process.name, l.key, l.users, !m.unshut[l])
	}
	delete(m.unshut, l)
}

func (m *localValues) addUser(l *line, user lineOwner, n int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.unshut[l] || l.lineOwner != user {
		m.world.violate("%s at %s uses a line of %s at %s; closed: %v", user.key, user.process.name, l.key, l.process.name, !m.unshut[l])
	}
	l.users += n
	l.usedAt = time.Now()
}

func (m *localValues) begin() int { return 1 }

func (m *localValues) operate(k *worker) {
	defer pass(k.upTo(500 * time.Millisecond))
	key := fmt.Sprint("modem", k.IntN(modemKeys))
	in := talk{Takes: oneOf(k.dice, 0, 50*time.Millisecond, time.Second), Permanent: k.oneIn(2), Discard: k.oneIn(8)}
	action := k.IntN(10)
	if k.oneIn(5) {
		k.abandonNext(50 * time.Millisecond)
	}
	k.try(func(ctx context.Context) (err error) {
		switch action {
		case 0:
			_, err = deleteModem.Call(ctx, k.client, key, none{})
		case 1, 2, 3:
			_, err = startTalks.Call(ctx, k.client, key, in)
		default:
			_, err = talkSlowly.Call(ctx, k.client, key, in)
		}
		return err
	})
}

// check deletes all grains. A deletion reaches only a grain's current owner, so the lines on other
// nodes must have been closed when the grain moved.
func (m *localValues) check(by *client.Client) bool {
	return m.world.eventually("all lines of modems are closed", func(ctx context.Context) error {
		for i := range modemKeys {
			if _, err := deleteModem.Call(ctx, by, fmt.Sprint("modem", i), none{}); err != nil {
				return err
			}
		}
		m.mu.Lock()
		defer m.mu.Unlock()
		for l := range m.unshut {
			return fmt.Errorf("%d lines are open after %d opens, among them one of %s at %s", len(m.unshut), m.opens, l.key, l.process.name)
		}
		return nil
	})
}
