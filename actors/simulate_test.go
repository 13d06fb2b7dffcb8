package actors_test

import (
	"encoding/binary"
	"math/rand/v2"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/storage"
)

// An alarm is a kind whose grains request a turn at a fixed interval.
type alarm struct{ rang *[]ring }

// A ring records one turn of an alarm.
type ring struct {
	key     string
	due, at int64
}

func (alarm) Name() string        { return "alarm" }
func (k alarm) New() actors.State { return &alarmState{kind: k} }

type alarmState struct {
	kind       alarm
	every, due int64
}

func (s *alarmState) Apply(t *actors.Turn, command, _ proto.Message) (bool, error) {
	if q, ok := command.(*wrapperspb.Int64Value); ok {
		s.every, s.due = q.GetValue(), t.Now()
	} else {
		*s.kind.rang = append(*s.kind.rang, ring{t.Key(), s.due, t.Now()})
	}
	s.due += s.every
	return true, nil
}

func (s *alarmState) Assign(from actors.State) {
	if other, ok := from.(*alarmState); ok {
		*s = *other
	}
}

func (s *alarmState) Due() int64 { return s.due }

func (s *alarmState) Append(b []byte) ([]byte, error) {
	return binary.AppendVarint(binary.AppendVarint(b, s.every), s.due), nil
}

func (s *alarmState) Decode(b []byte) error {
	var n int
	s.every, n = binary.Varint(b)
	s.due, _ = binary.Varint(b[n:])
	return nil
}

// TestRunUntilIdleRunsTimersInTheirOrder moves a simulated clock from timer to timer. Each turn must run
// exactly when it is due, and none may be skipped, even if the shard reloads along the way.
func TestRunUntilIdleRunsTimersInTheirOrder(t *testing.T) {
	t.Parallel()
	const alarms, day = 300, 24 * time.Hour
	random := rand.New(rand.NewPCG(1, 2))
	var ahead atomic.Int64
	var rang []ring
	began, store := time.Now(), newFaultStore()
	r := newRig(t, oneShard{store}, func(c *actors.Config) {
		c.Kinds, c.ResidentLimit = append(c.Kinds, alarm{&rang}), alarms/2
		c.Now = func() time.Time { return began.Add(time.Duration(ahead.Load())) }
	})
	want := 0
	for i := range alarms {
		every := time.Hour + time.Duration(random.Int64N(int64(day))).Truncate(time.Millisecond)
		if i%3 == 0 {
			every = 6 * time.Hour // many alarms are due at the same time
		}
		want += int(day / every)
		if _, err := r.Runtime.Invoke(t.Context(), 0, &actors.Operation{
			Kind: "alarm", Key: strconv.Itoa(i), Method: "alarm/Set", Command: wrapperspb.Int64(every.Milliseconds()), Reply: new(wrapperspb.Int64Value),
		}); err != nil {
			t.Fatal(err)
		}
	}
	for steps := 0; ; steps++ {
		next, err := r.RunUntilIdle(t.Context(), 0)
		if err != nil {
			t.Fatal(err)
		}
		if next == 0 || ahead.Load()+int64(next) > int64(day) {
			break
		}
		if steps%50 == 0 { // reload before the clock advances, or a ring could be rolled back and counted twice
			r.RaiseEpochs(errBroken)
		}
		ahead.Add(int64(next))
	}
	last := int64(0)
	for _, r := range rang {
		if r.at != r.due || r.at < last {
			t.Fatalf("%s was due at %d and rang at %d, after one at %d", r.key, r.due, r.at, last)
		}
		last = r.at
	}
	if len(rang) != want {
		t.Errorf("%d rang, want %d", len(rang), want)
	}
}

// oneShard makes a store report that it has a single shard.
type oneShard struct{ storage.Store }

func (s oneShard) Info() storage.Info {
	info := s.Store.Info()
	info.Shards = 1
	return info
}
